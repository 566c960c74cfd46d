// Port numbers and network partitions. Each test runs in its own network namespace, so all tests
// can use the same ports.

package integration

import (
	"fmt"
	"io"
	"net"
	"net/http"

	"go.etcd.io/etcd/client/pkg/v3/testutil"
)

// The ports and Unix group IDs of member 0. Each other member adds its index to them.
const (
	firstNodePort     = 7001
	firstMetricsPort  = firstNodePort + 1000
	firstSidecarPort  = 2001
	firstBridgePort   = 3001
	firstHealthPort   = 4001
	firstNodeGroup    = 50001
	firstSidecarGroup = 51001
)

// The nftables rules that create partitions. All nodes share one IP address, so each node runs with
// its own group ID, and the output chain marks each connection with the group ID of the node that
// opened it. The input chain drops the packets of a connection, in both directions, if its mark and
// its destination port are in the set `blocked`. resetFirewall fills in the output rules at %s. The
// first two lines delete any earlier table, without failing if there is none.
const firewall = `add table ip etcd_tests
delete table ip etcd_tests
table ip etcd_tests {
	set blocked { type mark . inet_service; }
	chain output {
		type filter hook output priority 0;
		%s
	}
	chain input {
		type filter hook input priority 0;
		ct mark . tcp dport @blocked drop
		ct mark . tcp sport @blocked drop
	}
}`

// resetFirewall removes all partitions, and lets each sidecar reach only its own node. Otherwise a
// sidecar would fail over to another node, and a test would not see the member that it asked for.
func resetFirewall(members []*member) {
	rules := ""
	for _, m := range members {
		rules += fmt.Sprintf("ct state new skgid %d ct mark set %[1]d\n", firstNodeGroup+m.index)
		rules += fmt.Sprintf("ct state new skgid %d tcp dport != %d reject with tcp reset\n",
			firstSidecarGroup+m.index, firstNodePort+m.index)
	}
	runTool("nft", fmt.Sprintf(firewall, rules))
}

// updateBlocked adds the connections between this node and its peers to the set `blocked`, or
// deletes them from it. The nft operation is "add" or "delete".
func (m *member) updateBlocked(operation string, peers []*member) {
	commands := ""
	for _, peer := range peers {
		if peer != m {
			commands += fmt.Sprintf("%s element ip etcd_tests blocked { %d . %d, %d . %d }\n",
				operation, firstNodeGroup+m.index, firstNodePort+peer.index,
				firstNodeGroup+peer.index, firstNodePort+m.index)
		}
	}
	runTool("nft", commands)
}

// InjectPartition drops all packets between this member's node and those of the peers.
func (m *member) InjectPartition(_ testutil.TB, peers ...*member) { m.updateBlocked("add", peers) }

// Pause cuts the member off from all its peers, but not from its clients, until Resume is called.
func (m *member) Pause()  { m.updateBlocked("add", m.cluster.Members) }
func (m *member) Resume() { m.updateBlocked("delete", m.cluster.Members) }

func (m *member) address(firstPort int) string {
	return fmt.Sprintf("127.0.0.1:%d", firstPort+m.index)
}

// Dial connects to the member's sidecar. etcd's bridge calls it for each client.
func (m *member) Dial() (net.Conn, error) {
	return net.DialTimeout("tcp", m.address(firstSidecarPort), setupTimeout)
}

// httpGet requests a path from this member. It returns the body, and whether the status was 200.
func (m *member) httpGet(firstPort int, path string) (string, bool) {
	// Keep-alive is off, because the tests would report an idle connection as a leaked goroutine.
	client := http.Client{Timeout: setupTimeout, Transport: &http.Transport{DisableKeepAlives: true}}
	response, err := client.Get("http://" + m.address(firstPort) + path)
	if err != nil {
		return "", false
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	return string(body), err == nil && response.StatusCode == http.StatusOK
}
