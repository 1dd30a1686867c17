// Driver calls the Go library as its input says. See tests/library/languages/driver.rs.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"leasehold"
)

// By the id of a request: the client or lock that it created, and the function that cancels it.
var objects, cancels sync.Map

type options map[string]string

func parse(words []string) options {
	o := options{}
	for _, word := range words {
		name, value, _ := strings.Cut(word, "=")
		o[name] = value
	}
	return o
}

func (o options) duration(name string) time.Duration {
	return must(time.ParseDuration(o[name] + "ms"))
}

func main() {
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		words := strings.Fields(input.Text())
		ctx, cancel := context.WithCancel(context.Background())
		cancels.Store(words[0], cancel)
		go func() {
			reply, err := perform(ctx, words[0], words[1], words[2], parse(words[3:]))
			cancel()
			cancels.Delete(words[0])
			if err != nil {
				reply = describe(err)
			}
			fmt.Println(words[0], reply)
		}()
	}
}

func perform(ctx context.Context, id, verb, target string, o options) (any, error) {
	object, _ := objects.Load(target)
	client, _ := object.(*leasehold.Client)
	lock, _ := object.(*leasehold.Lock)
	switch verb {
	case "connect":
		client, err := connect(ctx, target, o)
		objects.Store(id, client)
		return "ok", err
	case "lock":
		lock, err := acquire(ctx, client, o)
		if err != nil {
			return nil, err
		}
		objects.Store(id, lock)
		return lock.Token(), nil
	case "get":
		key, err := client.Get(ctx, o["key"])
		if len(key.GetHolders()) == 0 {
			return 0, err
		}
		return key.Holders[0].Token, nil
	case "observe":
		return observe(ctx, client, o["key"], must(strconv.ParseUint(o["after"], 10, 64)))
	case "check":
		if remaining := lock.Remaining(); lock.Context().Err() == nil {
			return remaining.Nanoseconds(), nil
		}
		return nil, lock.Err()
	case "progress":
		lock.Progress()
		return "ok", nil
	case "work":
		<-lock.Context().Done()
		return nil, lock.Err()
	case "release":
		objects.Delete(target)
		return "ok", lock.Release()
	case "cancel":
		if cancel, ok := cancels.Load(target); ok {
			cancel.(context.CancelFunc)()
		}
		return "ok", nil
	case "close":
		return "ok", client.Close()
	}
	return nil, errors.New("unknown request")
}

func connect(ctx context.Context, addresses string, o options) (*leasehold.Client, error) {
	config := leasehold.Config{Gateways: strings.Split(addresses, ","), TTL: o.duration("ttl")}
	config.AccessTokenFile = o["access-token-file"]
	return leasehold.Connect(ctx, config)
}

func acquire(ctx context.Context, client *leasehold.Client, o options) (*leasehold.Lock, error) {
	var with []leasehold.LockOption
	if o["shared"] != "" {
		with = append(with, leasehold.Shared())
	}
	if o["progress"] != "" {
		with = append(with, leasehold.WithProgressTimeout(o.duration("progress")))
	}
	if o["wait"] == "0" {
		return client.TryLock(ctx, o["key"], with...)
	}
	if o["wait"] != "" {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, o.duration("wait"))
		defer cancel()
	}
	return client.Lock(ctx, o["key"], with...)
}

func observe(ctx context.Context, client *leasehold.Client, key string, after uint64) (uint64, error) {
	var token uint64
	found := errors.New("found")
	err := client.Observe(ctx, key, func(o leasehold.Observation) error {
		if token = o.Leader.GetToken(); token > after {
			return found
		}
		return nil
	})
	if errors.Is(err, found) {
		return token, nil
	}
	return 0, err
}

func describe(err error) string {
	var e *leasehold.Error
	switch {
	case errors.Is(err, leasehold.ErrLost):
		return "lost"
	case errors.Is(err, leasehold.ErrClosed):
		return "closed"
	case errors.Is(err, leasehold.ErrHeld):
		return "taken"
	case errors.Is(err, context.DeadlineExceeded):
		return "deadline"
	case errors.Is(err, context.Canceled):
		return "cancelled"
	case errors.As(err, &e) && (e.Code == "identity_refused" || e.Code == "permission_denied"):
		return e.Code
	}
	return err.Error()
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
