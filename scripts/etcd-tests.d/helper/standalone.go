// Single-node servers for Kubernetes' storage tests. etcd's own tests do not use this file.

package integration

import (
	"os"
	"path/filepath"
	"runtime"
	"syscall"

	"go.etcd.io/etcd/client/pkg/v3/testutil"
)

// StartStandaloneServer starts an empty one-node cluster with a sidecar, and returns the endpoint
// for etcd clients. The server is stopped when the test ends.
//
// A test may run several servers at once, and all of them use the same ports. Each server therefore
// gets its own network namespace, and clients reach it through a Unix socket.
func StartStandaloneServer(t testutil.TB) (endpoint string) {
	var m *member
	var socket string
	inNewNetworkNamespace(func() {
		// A member is one of our nodes, and the sidecar that serves etcd's API for it.
		m = NewClusterByConfig(t, &ClusterConfig{Size: 1}).Members[0]
		socket = filepath.Join(m.cluster.folder, "etcd.sock")
		m.startNode()
		awaitListener("tcp", m.address(firstNodePort))
		m.startSidecarProcess("--etcd-socket", socket)
	})
	t.Cleanup(func() {
		m.Stop(t)
		check(os.RemoveAll(m.cluster.folder))
	})
	awaitListener("unix", socket)
	return "unix://" + socket
}

// inNewNetworkNamespace calls `action` on a thread that has its own network namespace. The
// processes that `action` starts inherit that namespace.
func inNewNetworkNamespace(action func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		// The thread is never unlocked, so Go does not reuse it for other goroutines.
		runtime.LockOSThread()
		check(syscall.Unshare(syscall.CLONE_NEWNET))
		runTool("ip", "link", "set", "lo", "up")
		action()
	}()
	<-done
}
