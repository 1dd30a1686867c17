package leasehold

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	pb "leasehold/leaseholdv1"
)

const (
	patience = time.Minute
	validFor = 9 * time.Second
	handle   = "the-secret-handle"
)

var (
	background = context.Background()
	granted    = &pb.Grant{Token: 7, Handle: handle, ValidFor: durationpb.New(validFor)}
	renewed    = &pb.RenewResponse{ValidFor: durationpb.New(validFor)}

	unimplemented = status.Error(codes.Unimplemented, "no such method")
)

// AtExit stops the servers that all tests share.
var AtExit = func() {}

// TestMain fails if any test leaves a goroutine of this module or of gRPC behind.
func TestMain(m *testing.M) {
	code := m.Run()
	AtExit()
	stacks := make([]byte, 1<<20)
	for began := time.Now(); code == 0; time.Sleep(10 * time.Millisecond) {
		_, others, _ := strings.Cut(string(stacks[:runtime.Stack(stacks, true)]), "\n\n")
		if !strings.Contains(others, "leasehold") && !strings.Contains(others, "grpc") {
			break
		}
		if time.Since(began) > patience {
			fmt.Println("leaked:", others)
			code = 1
		}
	}
	os.Exit(code)
}

// A fake is a client whose clock and gateways the test controls.
type fake struct {
	*Client
	t        *testing.T
	clock    atomic.Int64
	calls    map[string]chan *call
	servers  []*grpc.Server
	releases atomic.Int32

	manualRelease atomic.Bool // whether the test answers releases
	canWithdraw   atomic.Bool // whether the test answers withdrawals, which are otherwise unknown
}

// A call waits at a fake gateway for the test's answer.
type call struct {
	grpc.ServerStream
	gateway int
	done    chan error
}

func newFake(t *testing.T, gateways int, changes ...func(*Config)) *fake {
	t.Parallel()
	f := &fake{t: t, calls: make(map[string]chan *call)}
	methods := pb.File_leasehold_proto.Services().ByName("Locks").Methods()
	for i := range methods.Len() {
		f.calls[string(methods.Get(i).Name())] = make(chan *call)
	}
	config := Config{TTL: 10 * time.Second}
	for i := range gateways {
		listener := Must(net.Listen("tcp", "127.0.0.1:0"))
		server := grpc.NewServer(grpc.UnknownServiceHandler(f.handler(i)))
		go server.Serve(listener)
		t.Cleanup(server.Stop)
		f.servers, config.Gateways = append(f.servers, server), append(config.Gateways, listener.Addr().String())
	}
	for _, change := range changes {
		change(&config)
	}
	f.Client = Must(connect(background, config, func() time.Duration { return time.Duration(f.clock.Load()) }))
	t.Cleanup(func() { f.Close() })
	for _, g := range f.gateways.all() {
		g.Get(background, &pb.GetRequest{}, grpc.WaitForReady(true))
	}
	return f
}

func (f *fake) handler(gateway int) grpc.StreamHandler {
	return func(_ any, stream grpc.ServerStream) error {
		name, _ := grpc.MethodFromServerStream(stream)
		c := &call{stream, gateway, make(chan error, 1)}
		var get pb.GetRequest
		switch name = path.Base(name); {
		case name == "Get" && stream.RecvMsg(&get) == nil && get.Key == "":
			c.refuse(codes.InvalidArgument, "key_empty")
			return <-c.done
		case name == "Release" && !f.manualRelease.Load():
			f.releases.Add(1)
			return stream.SendMsg(&pb.ReleaseResponse{})
		case name == "Withdraw" && !f.canWithdraw.Load():
			return unimplemented
		}
		for calls := f.calls[name]; ; calls = nil {
			select {
			case calls <- c:
			case err := <-c.done:
				return err
			case <-stream.Context().Done():
				return stream.Context().Err()
			}
		}
	}
}

func (f *fake) advance(d time.Duration) { f.clock.Add(int64(d)) }

// next waits for a call, and reads its request if one is given.
func (f *fake) next(name string, request ...proto.Message) *call {
	f.t.Helper()
	c := Receive(f.t, f.calls[name])
	for _, r := range request {
		Is(f.t, c.RecvMsg(r), nil)
	}
	return c
}

func (f *fake) beginLock(ctx context.Context, options ...LockOption) <-chan *Lock {
	return Async(func() *Lock {
		lock, _ := f.Lock(ctx, "k", options...)
		return lock
	})
}

func (f *fake) hold(options ...LockOption) *Lock {
	lock := f.beginLock(background, options...)
	f.next("Acquire").reply(granted)
	return Receive(f.t, lock)
}

// holdUnattended returns a lock that the client does not poll.
func (f *fake) holdUnattended() *Lock {
	r := request{want: &want{key: "k", ttl: f.config.TTL}}
	lock := Async(func() *Lock { return Must(f.obtain(background, f.gateways.first(), r)) })
	f.next("Acquire").reply(granted)
	return Receive(f.t, lock)
}

// renewUntil answers renewals, of which the client may have given some up.
func (f *fake) renewUntil(done func() bool) {
	f.t.Helper()
	Eventually(f.t, func() bool {
		select {
		case renew := <-f.calls["Renew"]:
			renew.reply(renewed)
		default:
		}
		return done()
	})
}

func (c *call) reply(m proto.Message) { c.done <- c.SendMsg(m) }

// drop ends the call with an error that does not come from a gateway.
func (c *call) drop() { c.done <- status.Error(codes.Unavailable, "connection reset") }

func (c *call) refuse(code codes.Code, name string) {
	c.SetTrailer(metadata.Pairs("leasehold-code", name, "leasehold-applied", "no"))
	c.done <- status.Error(code, "refused")
}

// The remaining helpers are exported for the tests with real gateways.

func Must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func ErrorOf[T any](_ T, err error) error { return err }

func Async[T any](f func() T) <-chan T {
	result := make(chan T, 1)
	go func() { result <- f() }()
	return result
}

// Collect runs a watch or an observation in the background.
func Collect[T any](run func(func(T) error) error) (<-chan T, <-chan error) {
	items := make(chan T, 1000)
	return items, Async(func() error { return run(func(item T) error { items <- item; return nil }) })
}

func Receive[T any](t *testing.T, from <-chan T) (value T) {
	t.Helper()
	select {
	case value = <-from:
	case <-time.After(patience):
		t.Fatal("nothing arrived")
	}
	return value
}

func Eventually(t *testing.T, done func() bool) {
	t.Helper()
	for began := time.Now(); !done(); time.Sleep(10 * time.Millisecond) {
		if time.Since(began) > patience {
			t.Fatal("the condition never became true")
		}
	}
}

func Equal[T comparable](t *testing.T, got, want T) {
	t.Helper()
	if got != want {
		t.Fatalf("got %v, want %v", got, want)
	}
}

func Is(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("got %v, want %v", got, want)
	}
}

func Fails(t *testing.T, err error, code, text string) (e *Error) {
	t.Helper()
	if !errors.As(err, &e) || e.Code != code || !strings.Contains(e.Message, text) {
		t.Fatalf("got %v, want %s with %q", err, code, text)
	}
	t.Log(err)
	return e
}
