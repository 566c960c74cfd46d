// A client that keeps running while scripts/etcd-move migrates from etcd to our cluster. It holds a
// session, a lock and two watches with etcd's Go library, and exits if it loses any of them. Over
// HTTP, POST /NAME writes a key under the lock, and GET / lists the keys that the watches have
// seen.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"net/http"
	"path"
	"strings"
	"sync"

	"go.etcd.io/etcd/api/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/pkg/transport"
	etcd "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

var seen sync.Map

func check(what string, err error) {
	if err != nil {
		log.Fatalf("%s: %v", what, err)
	}
}

func connect() *etcd.Client {
	var config etcd.Config
	var files transport.TLSInfo
	var err error
	endpoints := flag.String("endpoints", "", "URLs, with commas between them")
	flag.StringVar(&config.Username, "user", "", "name to log in with")
	flag.StringVar(&config.Password, "password", "", "its password")
	flag.StringVar(&files.TrustedCAFile, "cacert", "", "CA of the servers")
	flag.StringVar(&files.CertFile, "cert", "", "client certificate")
	flag.StringVar(&files.KeyFile, "key", "", "its key")
	flag.Parse()
	config.Endpoints = strings.Split(*endpoints, ",")
	if !files.Empty() {
		config.TLS, err = files.ClientConfig()
		check("certificates", err)
	}
	client, err := etcd.New(config)
	check("connect", err)
	return client
}

// follow records all keys under the prefix in `seen`: it lists them, and then watches for new ones.
// If a compaction cancels the watch, it starts over. If the watch ends otherwise, the program
// exits.
func follow(client *etcd.Client, prefix string) {
	for {
		list, err := client.Get(context.Background(), prefix, etcd.WithPrefix())
		check("list", err)
		for _, entry := range list.Kvs {
			seen.Store(string(entry.Key), true)
		}
		from := etcd.WithRev(list.Header.Revision + 1)
		for answer := range client.Watch(context.Background(), prefix, etcd.WithPrefix(), from) {
			err = answer.Err()
			for _, event := range answer.Events {
				seen.Store(string(event.Kv.Key), true)
			}
		}
		if err != rpctypes.ErrCompacted {
			log.Fatalf("the watch of %s was closed: %v", prefix, err)
		}
		log.Printf("the watch of %s lists again after a compaction", prefix)
	}
}

func main() {
	client := connect()
	session, err := concurrency.NewSession(client)
	check("session", err)
	lock := concurrency.NewMutex(session, "/go/lock")
	check("lock", lock.Lock(context.Background()))
	// POST writes under busy/. The script rarely writes under quiet/, to test an idle watch.
	go follow(client, "/go/busy/")
	go follow(client, "/go/quiet/")

	http.HandleFunc("/", func(out http.ResponseWriter, request *http.Request) {
		if request.Method == http.MethodGet {
			seen.Range(func(key, _ any) bool {
				fmt.Fprintln(out, path.Base(key.(string)))
				return true
			})
			return
		}
		put := etcd.OpPut("/go/busy"+request.URL.Path, "v")
		answer, err := client.Txn(request.Context()).If(lock.IsOwner()).Then(put).Commit()
		if err != nil {
			http.Error(out, err.Error(), http.StatusServiceUnavailable)
		} else if !answer.Succeeded {
			log.Fatal("the lock is lost")
		}
	})
	go func() { check("listen", http.ListenAndServe("127.0.0.1:8300", nil)) }()
	<-session.Done()
	log.Fatal("the session has ended")
}
