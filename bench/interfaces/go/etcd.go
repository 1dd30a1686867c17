package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"slices"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// withEtcd returns the task, and the features that are left out.
func withEtcd() (task, []string) {
	client := must(etcd.New(etcd.Config{Endpoints: []string{"https://" + os.Getenv("ETCD")}, TLS: secured()}))
	grant := func(ttl time.Duration) etcd.LeaseID {
		return must(client.Grant(context.Background(), int64(ttl.Seconds()))).ID
	}
	lease := grant(24 * time.Hour)
	acquire := func(ctx context.Context, key string, lease etcd.LeaseID) {
		absent := etcd.Compare(etcd.CreateRevision(key), "=", 0)
		if !must(client.Txn(ctx).If(absent).Then(etcd.OpPut(key, "", etcd.WithLease(lease))).Commit()).Succeeded {
			log.Fatal(key, " is taken")
		}
	}
	return func(ctx context.Context, j job, key string) (items int) {
		var mutex *concurrency.Mutex
		var news etcd.WatchChan
		switch j.feature {
		case "queue":
			session := must(concurrency.NewSession(client))
			defer session.Orphan()
			mutex = concurrency.NewMutex(session, key)
		case "value":
			acquire(ctx, key, lease)
			defer func() { must(client.Delete(ctx, key)) }()
		case "watch":
			news = client.Watch(ctx, key)
		}
		for step := range j.steps {
			switch j.feature {
			case "get":
				items += len(must(client.Get(ctx, key)).Kvs)
				continue
			case "value":
				must(client.Put(ctx, key, string(j.value), etcd.WithLease(lease)))
			case "min-hold":
				acquire(ctx, fmt.Sprint(key, "/", step), grant(minHold))
			case "queue":
				check(mutex.Lock(ctx))
				check(mutex.Unlock(ctx))
			default:
				acquire(ctx, key, lease)
				for news != nil && !slices.ContainsFunc((<-news).Events, (*etcd.Event).IsCreate) {
				}
				must(client.Delete(ctx, key))
			}
			items++
		}
		return items
	}, []string{"list", "session", "group"}
}
