// Part of the helper that runs etcd's integration tests against our cluster. This file creates the
// clients, with etcd's own Go library. The tests dictate the exported names and their signatures.
// `must` and `check` panic on an error.

package integration

import (
	"context"
	"math/rand"
	"os"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/testutil"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc"
)

// Keep this short: tests in which the TLS handshake must fail wait for the whole timeout.
const dialTimeout = 5 * time.Second

// etcd's tests refer to these certificates by name.
var (
	TestTLSInfo          = fixture("../fixtures/", "server")
	testTLSInfoIP        = fixture("../fixtures/", "server-ip")
	testTLSInfoExpired   = fixture("fixtures-expired/", "server")
	testTLSInfoExpiredIP = fixture("fixtures-expired/", "server-ip")
)

// fixture returns the paths of a certificate, its key and its CA, which are part of etcd's tests.
func fixture(folder, name string) (files transport.TLSInfo) {
	files.TrustedCAFile = MustAbsPath(folder + "ca.crt")
	files.CertFile = MustAbsPath(folder + name + ".crt")
	files.KeyFile = MustAbsPath(folder + name + ".key.insecure")
	return files
}

// grpcAPI holds the raw gRPC clients of a connection. Do not reorder the fields: etcd's toGRPC
// function sets them by position.
type grpcAPI struct {
	Cluster     pb.ClusterClient
	KV          pb.KVClient
	Lease       pb.LeaseClient
	Watch       pb.WatchClient
	Maintenance pb.MaintenanceClient
	Auth        pb.AuthClient
	Lock        v3lockpb.LockClient
	Election    v3electionpb.ElectionClient
}

// NewClientV3 connects a client to these members. The caller closes it.
func NewClientV3(members ...*member) (*clientv3.Client, error) {
	first, options := members[0], clientv3.Config{DialTimeout: dialTimeout}
	for _, m := range members {
		options.Endpoints = append(options.Endpoints, m.grpcURL)
	}
	options.DialOptions = append([]grpc.DialOption{grpc.WithBlock()}, first.DialOptions...)
	options.MaxCallSendMsgSize = first.cluster.config.ClientMaxCallSendMsgSize
	options.MaxCallRecvMsgSize = first.cluster.config.ClientMaxCallRecvMsgSize
	if first.ClientTLSInfo != nil {
		options.TLS = must(first.ClientTLSInfo.ClientConfig())
	}
	return clientv3.New(options)
}

// ClusterV3 is a running cluster with a client for each member.
type ClusterV3 struct {
	*cluster
	clients []*clientv3.Client
	// A client that is connected to all members. ClusterClient creates it on first use.
	balanced *clientv3.Client
}

func NewClusterV3(t testutil.TB, config *ClusterConfig) *ClusterV3 {
	c := &ClusterV3{cluster: NewClusterByConfig(t, config)}
	c.Launch(t)
	if !config.SkipCreatingClient {
		for _, m := range c.Members {
			c.clients = append(c.clients, must(NewClientV3(m)))
		}
	}
	return c
}

func (c *ClusterV3) Terminate(t testutil.TB) {
	CloseClients(t, append(c.clients, c.balanced))
	for _, m := range c.Members {
		m.Stop(t)
	}
	check(os.RemoveAll(c.folder))
}

func (c *ClusterV3) randomIndex() int                  { return rand.Intn(len(c.Members)) }
func (c *ClusterV3) RandClient() *clientv3.Client      { return c.Client(c.randomIndex()) }
func (c *ClusterV3) Client(index int) *clientv3.Client { return c.clients[index] }

// TakeClient makes the test responsible for closing a member's client. Terminate then skips it.
func (c *ClusterV3) TakeClient(index int) { c.clients[index] = nil }

func (c *ClusterV3) ClusterClient() (_ *clientv3.Client, err error) {
	if c.balanced == nil {
		c.balanced, err = NewClientV3(c.Members...)
	}
	return c.balanced, err
}

type clientFactory = func() *clientv3.Client

// newFactory returns a function that connects to a random member, and appends the new client to
// `all`. Tests call that function from several goroutines.
func newFactory(members []*member, all *[]*clientv3.Client) clientFactory {
	var lock sync.Mutex
	return func() *clientv3.Client {
		client := must(NewClientV3(members[rand.Intn(len(members))]))
		lock.Lock()
		defer lock.Unlock()
		*all = append(*all, client)
		return client
	}
}

func MakeSingleNodeClients(_ testutil.TB, c *ClusterV3, all *[]*clientv3.Client) clientFactory {
	return newFactory(c.Members[:1], all)
}

func MakeMultiNodeClients(_ testutil.TB, c *ClusterV3, all *[]*clientv3.Client) clientFactory {
	return newFactory(c.Members, all)
}

func CloseClients(_ testutil.TB, clients []*clientv3.Client) {
	for _, client := range clients {
		if client != nil {
			client.Close()
		}
	}
}

// WaitClientV3 waits until a read succeeds.
func WaitClientV3(_ testutil.TB, kv clientv3.KV) {
	ctx, cancel := context.WithTimeout(context.Background(), setupTimeout)
	defer cancel()
	await("a read succeeds", func() bool {
		_, err := kv.Get(ctx, "/")
		return err == nil
	})
}
