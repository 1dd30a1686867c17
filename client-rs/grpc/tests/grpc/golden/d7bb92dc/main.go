package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	pb "example/leaseholdv1"
)

const ttl = 3 * time.Second // short, to show renewals; 15 s suits most programs

func main() {
	pings := grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second})
	spread := grpc.WithDefaultServiceConfig(`{"loadBalancingConfig": [{"round_robin": {}}]}`)
	conn, err := grpc.Dial(os.Args[1], grpc.WithInsecure(), pings, spread) // since grpc-go 1.63: NewClient
	if err != nil {
		log.Fatal(err)
	}
	locks := pb.NewLocksClient(conn)

	// A lock: wait for it until the deadline.
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	err = hold(locks, work, func() (*pb.Grant, error) {
		return locks.Acquire(ctx, &pb.AcquireRequest{Key: "jobs/nightly", Ttl: durationpb.New(ttl)})
	})
	if err != nil {
		log.Fatal(err)
	}

	// An election: wait until this candidate leads. Observers see its address.
	err = hold(locks, work, func() (*pb.Grant, error) {
		return locks.Campaign(context.Background(), &pb.CampaignRequest{
			Name: "elections/scheduler", Ttl: durationpb.New(ttl), Value: []byte("10.0.0.7:8080"),
		})
	})
	if err != nil {
		log.Fatal(err)
	}
}

func work(ctx context.Context, token uint64) {
	for i := 0; i < 4 && ctx.Err() == nil; i++ {
		fmt.Println("write with token", token)
		time.Sleep(time.Second)
	}
}

// hold waits for a grant, renews it while work runs, and releases it. A timer cancels the work's
// context when the lock is no longer certain.
func hold(locks pb.LocksClient, work func(context.Context, uint64), request func() (*pb.Grant, error)) error {
	sent := time.Now()
	grant, err := request()
	for status.Code(err) == codes.Unavailable { // such as a gateway that restarts
		log.Print(err)
		time.Sleep(time.Second)
		sent = time.Now()
		grant, err = request()
	}
	if err != nil {
		return err
	}
	defer func() { // if this fails, the lock expires
		ctx, cancel := context.WithTimeout(context.Background(), ttl)
		defer cancel()
		locks.Release(ctx, &pb.ReleaseRequest{Handle: grant.Handle})
	}()
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	until := sent.Add(grant.ValidFor.AsDuration())
	renew := func() error { // in short attempts, because some may go to a silent gateway
		for attempt := 1; ; attempt++ {
			sent := time.Now()
			call, cancel := context.WithTimeout(ctx, ttl/15)
			reply, err := locks.Renew(call, &pb.RenewRequest{Handle: grant.Handle}, grpc.WaitForReady(true))
			cancel()
			if err == nil {
				until = sent.Add(reply.ValidFor.AsDuration())
			}
			if code := status.Code(err); attempt == 15 || code != codes.DeadlineExceeded && code != codes.Unavailable {
				return err
			}
		}
	}
	if time.Until(until) < ttl/2 { // after a long wait
		if err := renew(); err != nil {
			return err
		}
	}
	expiry := time.AfterFunc(time.Until(until), stop)
	go func() {
		for ctx.Err() == nil {
			time.Sleep(time.Until(until) / 3)
			switch status.Code(renew()) {
			case codes.OK:
				expiry.Reset(time.Until(until))
			case codes.NotFound:
				stop()
			}
		}
	}()
	work(ctx, grant.Token)
	if ctx.Err() != nil {
		return errors.New("the lock was lost")
	}
	return nil
}
