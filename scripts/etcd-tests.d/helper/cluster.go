// These files replace cluster.go of etcd's integration tests. They provide the names that the tests
// use, but each member is one of our nodes with a sidecar in front of it.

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
	// The deadline of the helper's own waits. It is generous, because it tests nothing.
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

	// We have no such settings, so these are ignored. Tests that depend on them fail.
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
	// The stopped, empty cluster that the runner has formed, and this test's copy of its nodes.
	template, folder string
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

// waitLeader waits until one of these members leads and all that run have a leader. It returns the
// leader's index among them.
func (c *cluster) waitLeader(_ testutil.TB, members []*member) (leader int) {
	leads := func(m *member) bool { return m.nodeReports("paxos_is_leader 1") }
	lacksLeader := func(m *member) bool {
		return m.node.isRunning() && !m.nodeReports("paxos_has_leader 1")
	}
	await("there is one leader", func() bool {
		leader = slices.IndexFunc(members, leads)
		return leader >= 0 && !slices.ContainsFunc(members[leader+1:], leads) &&
			!slices.ContainsFunc(members, lacksLeader)
	})
	return leader
}

// Only tests that are left out call these, but they share a file with tests that run.
const noLearners = "members cannot be added through etcd's API"

func (*cluster) AddAndLaunchLearnerMember(testutil.TB)    { panic(noLearners) }
func (*cluster) GetLearnerMembers() ([]*pb.Member, error) { panic(noLearners) }
func (*member) ReadyNotify() <-chan struct{}              { panic(noLearners) }
func (*cluster) MustNewMember(testutil.TB, any) *member   { panic(noLearners) }
func (*member) Launch() error                             { panic(noLearners) }
