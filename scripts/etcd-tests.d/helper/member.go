// Part of the helper that runs etcd's integration tests against our cluster. In place of an etcd
// member, it runs one of our nodes and a sidecar, which serves etcd's API. If a test sets
// UseBridge, the member also has etcd's "bridge": a TCP proxy in front of the sidecar, with which
// the test breaks connections. Each member adds its index to the constants named first…Port and
// first…Group.

package integration

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/testutil"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/config"
	"google.golang.org/grpc"
)

// The smallest store_bytes_max that a node accepts.
const storeBytesMin = 1 << 20

type member struct {
	// etcd's tests access these four fields directly.
	config.ServerConfig
	ClientTLSInfo *transport.TLSInfo
	DialOptions   []grpc.DialOption
	grpcURL       string

	cluster       *cluster
	index         int
	node, sidecar *process
	proxy         *bridge
}

// newMember copies a node's data directory from the template, a stopped and empty cluster.
func newMember(c *cluster, index int) *member {
	m := &member{cluster: c, index: index, ClientTLSInfo: c.config.ClientTLS}
	m.Name = fmt.Sprint("node", index)
	m.DataDir = filepath.Join(c.folder, m.Name)
	m.ElectionTicks, m.TickMs = electionTicks, uint(tickDuration/time.Millisecond)
	m.QuotaBackendBytes = c.config.QuotaBackendBytes
	scheme, port := "http://", firstSidecarPort
	if c.config.ClientTLS != nil {
		scheme = "https://"
	}
	if c.config.UseBridge {
		port = firstBridgePort
	}
	m.grpcURL = scheme + m.address(port)
	runTool("cp", "--archive", filepath.Join(c.template, m.Name), m.DataDir)
	return m
}

// startNode adapts the template's configuration to this member's directory, and starts the node.
func (m *member) startNode() {
	template := filepath.Join(m.cluster.template, m.Name)
	settings := string(must(os.ReadFile(filepath.Join(template, "config.yaml"))))
	settings = strings.ReplaceAll(settings, template, m.DataDir)
	if m.QuotaBackendBytes > 0 {
		settings += fmt.Sprintln("store_bytes_max:", max(m.QuotaBackendBytes, storeBytesMin))
	}
	path := filepath.Join(m.DataDir, "config.yaml")
	check(os.WriteFile(path, []byte(settings), 0o600))
	m.node = startPaxos(m.Name, firstNodeGroup+m.index, "node", "--config", path)
}

// etcdPortFlags returns the flags with which the sidecar serves etcd's API on its TCP port.
func (m *member) etcdPortFlags() []string {
	arguments := []string{"--etcd-listen", m.address(firstSidecarPort)}
	// With --etcd-members, a sidecar that has just started returns "no leader" until it knows the
	// cluster's ID. Tests that use a member right after restarting it would then fail at random.
	// All those tests use the bridge and none needs the member list, so the flag is left out there.
	if !m.cluster.config.UseBridge {
		var urls []string
		for _, other := range m.cluster.Members {
			urls = append(urls, other.grpcURL)
		}
		arguments = append(arguments,
			"--etcd-advertise", m.grpcURL, "--etcd-members", strings.Join(urls, ","))
	}
	if tls := m.cluster.config.ClientTLS; tls != nil {
		return append(arguments, "--etcd-cert", tls.CertFile, "--etcd-key", tls.KeyFile,
			"--etcd-client-ca", tls.TrustedCAFile)
	}
	return append(arguments, "--etcd-auth=none")
}

func (m *member) startSidecarProcess(flags ...string) {
	arguments := append([]string{"sidecar", "--socket=off", "--api-socket=off",
		"--ssh-config", filepath.Join(m.cluster.template, "keys/ssh_config"),
		"--http", m.address(firstHealthPort)}, flags...)
	m.sidecar = startPaxos(fmt.Sprint("sidecar", m.index), firstSidecarGroup+m.index, arguments...)
}

// startSidecar starts the sidecar, waits for its port, and starts the bridge if the test uses one.
func (m *member) startSidecar() {
	m.startSidecarProcess(m.etcdPortFlags()...)
	awaitListener("tcp", m.address(firstSidecarPort))
	if m.cluster.config.UseBridge {
		m.proxy = must(newBridge(m, must(net.Listen("tcp", m.address(firstBridgePort)))))
	}
}

func awaitListener(network, address string) {
	await(address+" accepts connections", func() bool {
		connection, err := net.DialTimeout(network, address, setupTimeout)
		return err == nil && connection.Close() == nil
	})
}

// Stop kills the sidecar and the node.
func (m *member) Stop(testutil.TB) {
	if m.proxy != nil {
		m.proxy.Close()
	}
	m.sidecar.kill()
	m.node.kill()
}

// Restart starts a stopped member. It does not wait for a leader, because there may be no quorum.
func (m *member) Restart(testutil.TB) error {
	m.startNode()
	awaitListener("tcp", m.address(firstNodePort))
	m.startSidecar()
	return nil
}

// WaitStarted waits until the sidecar has reached its node.
func (m *member) WaitStarted(testutil.TB) { m.awaitProbe("/startupz") }

// WaitOK waits until the cluster serves requests through this member.
func (m *member) WaitOK(testutil.TB) {
	m.awaitProbe("/readyz")
	// /readyz can succeed before the sidecar knows the cluster's ID, without which it cannot serve
	// etcd's API. m.ID() blocks until that API responds.
	m.ID()
}

func (m *member) awaitProbe(path string) {
	await(fmt.Sprintf("%s of sidecar%d succeeds", path, m.index), func() bool {
		_, succeeded := m.httpGet(firstHealthPort, path)
		return succeeded
	})
}

// nodeHasMetric reports whether the node's metrics contain this line, such as "paxos_is_leader 1".
func (m *member) nodeHasMetric(sample string) bool {
	page, _ := m.httpGet(firstMetricsPort, "/metrics")
	return strings.Contains(page, "\n"+sample+"\n")
}

// Metric always fails: the tests ask only for metrics of etcd that a sidecar does not export.
func (m *member) Metric(name string, _ ...string) (string, error) {
	return "", fmt.Errorf("a sidecar has no metric %s", name)
}

// ID returns the sidecar's member ID. It retries until the sidecar responds.
func (m *member) ID() (id types.ID) {
	client := must(NewClientV3(m))
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), setupTimeout)
	defer cancel()
	await("the sidecar lists the members", func() bool {
		list, err := client.MemberList(ctx)
		if err == nil {
			id = types.ID(list.Header.MemberId)
		}
		return err == nil
	})
	return id
}

func (m *member) Terminate(t testutil.TB)     { m.Stop(t) }
func (m *member) StopNotify() <-chan struct{} { return m.node.exited }
func (m *member) Bridge() *bridge             { return m.proxy }
func (m *member) URL() string                 { return m.grpcURL }
func (m *member) GRPCURL() string             { return m.URL() }
