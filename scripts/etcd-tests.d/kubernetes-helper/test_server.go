// This file replaces the file of the same name in Kubernetes' storage tests, which starts an
// embedded etcd server. It provides the two functions that the tests call.

package testserver

import (
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/tests/v3/integration"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"
)

// NewTestConfig returns etcd settings for a test to change. RunEtcd ignores them: the tests change
// only the interval of progress notifications, for which a sidecar has no setting.
func NewTestConfig(testing.TB) *embed.Config { return embed.NewConfig() }

// RunEtcd starts one of our nodes and a sidecar, and returns a client once they serve requests.
func RunEtcd(t testing.TB, _ *embed.Config) *kubernetes.Client {
	// StartStandaloneServer is in ../helper/standalone.go.
	endpoint := integration.StartStandaloneServer(t)
	client, err := kubernetes.New(clientv3.Config{Endpoints: []string{endpoint}})
	if err != nil {
		t.Fatalf("cannot create a client for %s: %v", endpoint, err)
	}
	t.Cleanup(func() { client.Close() })
	integration.WaitClientV3(t, client.KV)
	// The tests cast these two fields to the recorders, to check which requests were sent.
	client.KV = storagetesting.NewKVRecorder(client.KV)
	client.Kubernetes = storagetesting.NewKubernetesRecorder(client.Kubernetes)
	return client
}
