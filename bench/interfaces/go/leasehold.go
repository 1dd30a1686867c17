package main

import (
	"context"
	"fmt"
	"os"
	"slices"

	"leasehold"
	pb "leasehold/leaseholdv1"
)

// withLeasehold returns the task, and the features that the Go library lacks.
func withLeasehold() (task, []string) {
	config := leasehold.Config{Gateways: []string{os.Getenv("GATEWAY")}, TLS: secured(), TTL: ttl}
	client := must(leasehold.Connect(context.Background(), config))
	return func(ctx context.Context, j job, key string) (items int) {
		var held *leasehold.Lock
		news := make(chan struct{}, 1)
		switch j.feature {
		case "value":
			held = must(client.Campaign(ctx, key, nil))
			defer func() { check(held.Release()) }()
		case "watch":
			isGrant := func(event *leasehold.Event) bool { return event.Kind == pb.Event_KIND_GRANTED }
			go client.Watch(ctx, key, "", func(update leasehold.Update) error {
				if update.Reset || slices.ContainsFunc(update.Events, isGrant) {
					news <- struct{}{}
				}
				return nil
			})
			<-news
		}
		for step := range j.steps {
			switch j.feature {
			case "get":
				items += len(must(client.Get(ctx, key)).Holders)
				continue
			case "value":
				check(held.Proclaim(ctx, j.value))
			case "min-hold":
				check(must(client.Lock(ctx, fmt.Sprint(key, "/", step), leasehold.MinHold(minHold))).Release())
			default:
				lock := must(client.Lock(ctx, key))
				if j.feature == "watch" {
					<-news
				}
				check(lock.Release())
			}
			items++
		}
		return items
	}, []string{"list", "session", "group"}
}
