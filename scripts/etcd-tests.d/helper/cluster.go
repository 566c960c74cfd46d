// The files in this folder replace cluster.go of etcd's integration tests, which starts etcd
// clusters. They provide the types and functions that the tests call, under etcd's names, but each
// member is one of our nodes with a sidecar in front of it.

package integration

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/testutil"
	"go.etcd.io/etcd/client/pkg/v3/transport"
)

const (
	// Tests use this as a deadline, so it has the same value as with etcd.
	RequestWaitTimeout = 5 * time.Second
	// Tests multiply these two to get the election timeout. Ours is 250 to 500 ms by default.
	electionTicks, tickDuration = 50, 10 * time.Millisecond
	// How long the helper waits for a cluster to become ready. No test checks this time.
	setupTimeout = time.Minute
	pollInterval = 20 * time.Millisecond
)

// ClusterConfig describes the cluster that a test wants.
type ClusterConfig struct {
	Size                                               int
	ClientTLS                                          *transport.TLSInfo
	QuotaBackendBytes                                  int64
	UseBridge, SkipCreatingClient                      bool
	ClientMaxCallSendMsgSize, ClientMaxCallRecvMsgSize int

	// Nodes and sidecars have no such settings, so these are ignored. Tests that need them fail.
	MaxRequestBytes, MaxTxnOps                           uint
	EnableLeaseCheckpoint, LeaseCheckpointPersist        bool
	LeaseCheckpointInterval, WatchProgressNotifyInterval time.Duration
	GRPCKeepAliveMinTime                                 time.Duration

	// These are ignored too: clients always use gRPC at an IP address, and peers always use SSH.
	UseGRPC, UseIP bool
	PeerTLS        *transport.TLSInfo
}

type cluster struct {
	Members []*member
	config  ClusterConfig
	// The folder of a stopped, empty cluster of this size, which runner.py has deployed.
	template string
	// The folder with this cluster's copies of the template's nodes.
	folder string
}

// NewClusterByConfig prepares a cluster, but does not start it.
func NewClusterByConfig(_ testutil.TB, config *ClusterConfig) *cluster {
	c := &cluster{
		config:   *config,
		template: filepath.Join(os.Getenv("ETCD_TESTS_TEMPLATES"), fmt.Sprint(config.Size)),
		folder:   must(os.MkdirTemp("", "")),
	}
	for index := 0; index < config.Size; index++ {
		c.Members = append(c.Members, newMember(c, index))
	}
	resetFirewall(c.Members)
	return c
}

// Launch starts all members, and waits until each serves requests.
func (c *cluster) Launch(t testutil.TB) {
	for _, m := range c.Members {
		m.startNode()
	}
	c.WaitLeader(t)
	for _, m := range c.Members {
		m.startSidecar()
	}
	for _, m := range c.Members {
		m.WaitOK(t)
	}
}

func (c *cluster) WaitLeader(t testutil.TB) int {
	return c.waitLeader(t, c.Members)
}

// waitLeader waits until exactly one of these members is the leader, and every running member knows
// a leader. It returns the leader's index in `members`.
func (c *cluster) waitLeader(_ testutil.TB, members []*member) (leader int) {
	isLeader := func(m *member) bool { return m.nodeHasMetric("paxos_is_leader 1") }
	lacksLeader := func(m *member) bool {
		return m.node.isRunning() && !m.nodeHasMetric("paxos_has_leader 1")
	}
	await("there is one leader", func() bool {
		leader = slices.IndexFunc(members, isLeader)
		return leader >= 0 && !slices.ContainsFunc(members[leader+1:], isLeader) &&
			!slices.ContainsFunc(members, lacksLeader)
	})
	return leader
}

// The methods below exist only so that the tests compile. The tests that call them are left out,
// but are in the same files as tests that run.
const noLearners = "members cannot be added through etcd's API"

func (*cluster) AddAndLaunchLearnerMember(testutil.TB)    { panic(noLearners) }
func (*cluster) GetLearnerMembers() ([]*pb.Member, error) { panic(noLearners) }
func (*member) ReadyNotify() <-chan struct{}              { panic(noLearners) }
func (*cluster) MustNewMember(testutil.TB, any) *member   { panic(noLearners) }
func (*member) Launch() error                             { panic(noLearners) }
