// Ports and partitions. Each test has its own network namespace, so ports are fixed.

package integration

import (
	"fmt"
	"io"
	"net"
	"net/http"

	"go.etcd.io/etcd/client/pkg/v3/testutil"
)

// A member adds its index to each of these.
const (
	firstNodePort     = 7001
	firstMetricsPort  = firstNodePort + 1000
	firstSidecarPort  = 2001
	firstBridgePort   = 3001
	firstHealthPort   = 4001
	firstNodeGroup    = 50001
	firstSidecarGroup = 51001
)

// A connection between nodes is marked with the group of the node that dialled it. The set `cut`
// has the mark and the port of the connections whose packets are dropped.
const firewall = `add table ip etcd_tests
delete table ip etcd_tests
table ip etcd_tests {
	set cut { type mark . inet_service; }
	chain output {
		type filter hook output priority 0;
		%s
	}
	chain input {
		type filter hook input priority 0;
		ct mark . tcp dport @cut drop
		ct mark . tcp sport @cut drop
	}
}`

// resetFirewall ends all partitions, and lets each sidecar reach only its own node. Otherwise a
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

func (m *member) changeCuts(verb string, peers []*member) {
	commands := ""
	for _, peer := range peers {
		if peer != m {
			commands += fmt.Sprintf("%s element ip etcd_tests cut { %d . %d, %d . %d }\n", verb,
				firstNodeGroup+m.index, firstNodePort+peer.index,
				firstNodeGroup+peer.index, firstNodePort+m.index)
		}
	}
	runTool("nft", commands)
}

// InjectPartition drops all packets between this member's node and those of the peers.
func (m *member) InjectPartition(_ testutil.TB, peers ...*member) { m.changeCuts("add", peers) }

// Pause cuts the member off from all its peers, but not from its clients, until Resume is called.
func (m *member) Pause()  { m.changeCuts("add", m.cluster.Members) }
func (m *member) Resume() { m.changeCuts("delete", m.cluster.Members) }

func (m *member) address(firstPort int) string {
	return fmt.Sprintf("127.0.0.1:%d", firstPort+m.index)
}

// Dial connects to the member's sidecar. etcd's bridge calls it for each client.
func (m *member) Dial() (net.Conn, error) {
	return net.DialTimeout("tcp", m.address(firstSidecarPort), setupTimeout)
}

// fetch returns the body of a page, and whether the request succeeded.
func (m *member) fetch(firstPort int, path string) (string, bool) {
	// The tests would report an idle connection as a leaked goroutine.
	client := http.Client{Timeout: setupTimeout, Transport: &http.Transport{DisableKeepAlives: true}}
	response, err := client.Get("http://" + m.address(firstPort) + path)
	if err != nil {
		return "", false
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	return string(body), err == nil && response.StatusCode == http.StatusOK
}
