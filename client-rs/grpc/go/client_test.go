package leasehold

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"

	pb "leasehold/leaseholdv1"
)

func renewsAroundSilentGateway(t *testing.T, f *fake) {
	lock := f.hold()
	f.advance(validFor / 2)
	silent := f.next("Renew")
	Eventually(t, func() bool {
		other := f.next("Renew")
		if other.gateway != silent.gateway {
			other.reply(renewed)
		}
		return other.gateway != silent.gateway
	})
	Eventually(t, func() bool { return lock.Remaining() == usable })
	Receive(t, silent.Context().Done())
}

func TestRenewalMovesToAnotherGateway(t *testing.T) { renewsAroundSilentGateway(t, newFake(t, 2)) }

func TestResolverAmongTheDialOptionsIsUsed(t *testing.T) {
	renewsAroundSilentGateway(t, newFake(t, 2, func(c *Config) {
		dns := manual.NewBuilderWithScheme("dns")
		dns.InitialState(resolver.State{Addresses: []resolver.Address{{Addr: c.Gateways[0]}, {Addr: c.Gateways[1]}}})
		c.Gateways, c.DialOptions = c.Gateways[:1], []grpc.DialOption{grpc.WithResolvers(dns)}
	}))
}

func TestSlowRenewalStillCounts(t *testing.T) {
	f := newFake(t, 1)
	lock := f.hold()
	f.advance(validFor / 2)
	slow := f.next("Renew")
	f.advance(2 * time.Second)
	for range 3 { // each attempt follows a fifteenth of the TTL after the last
		f.next("Renew")
	}
	slow.reply(renewed)
	Eventually(t, func() bool { return lock.Remaining() == usable-2*time.Second })
}

func TestRenewalDoesNotQueueBehindOldFailures(t *testing.T) {
	f := newFake(t, 1)
	lock := f.hold()
	f.advance(validFor / 2)
	var calls [8]*call
	for i := range calls {
		calls[i] = f.next("Renew")
	}
	for _, c := range calls {
		c.drop()
	}
	f.next("Renew").reply(renewed)
	further := 0
	Eventually(t, func() bool {
		select {
		case <-f.calls["Renew"]:
			further++
		default:
		}
		return lock.Remaining() == usable
	})
	Equal(t, further < 5, true)
}

func TestReconnectBackoffStaysShort(t *testing.T) {
	var dials atomic.Int32
	f := newFake(t, 1, func(c *Config) {
		c.TTL = time.Second
		c.DialOptions = []grpc.DialOption{grpc.WithContextDialer(func(_ context.Context, address string) (net.Conn, error) {
			if dials.Add(1) > 1 {
				return nil, errors.New("the gateway is down")
			}
			return net.Dial("tcp", address)
		})}
	})
	f.servers[0].Stop()
	Eventually(t, func() bool { return dials.Load() > 25 }) // half an hour with gRPC's default
}

func TestNobodyListeningIsAnError(t *testing.T) {
	f := newFake(t, 2, func(c *Config) { c.RetryTimeout = time.Second })
	for _, server := range f.servers {
		server.Stop()
	}
	config := Config{Gateways: f.config.Gateways}
	_, err := Connect(background, config)
	for _, address := range config.Gateways {
		Fails(t, err, "unreachable", address)
	}
	Is(t, f.Observe(background, "e", func(Observation) error { return nil }), ErrUnavailable)
	Is(t, ErrorOf(f.Get(background, "k")), ErrUnavailable)
	Equal(t, Fails(t, ErrorOf(f.Lock(background, "k")), "unreachable", "refused").OutcomeUnknown, false)
}

func TestWrongSettingsAreRefused(t *testing.T) {
	twoInOne := Config{Gateways: []string{"127.0.0.1:1,127.0.0.1:2"}}
	Equal(t, strings.Contains(ErrorOf(Connect(background, twoInOne)).Error(), "its own entry"), true)
	Fails(t, (&Config{AccessToken: "a\nb"}).complete(), "invalid_config", "one line")
	Fails(t, (&Config{TTL: 15}).complete(), "ttl_out_of_range", "15ns")
	if err := (&Config{TTL: 250 * time.Millisecond}).complete(); err != nil {
		t.Error(err)
	}
	longest := strings.Repeat("é", 64)
	Is(t, (&Config{Label: longest}).complete(), nil)
	Fails(t, (&Config{Label: longest + "x"}).complete(), "label_too_long", "128 bytes")
	Fails(t, (&Config{Label: "\xff"}).complete(), "label_too_long", "UTF-8")
}

func TestOutcomeStaysUnknownAfterARefusedRetry(t *testing.T) {
	f := newFake(t, 1)
	err := Async(func() error { return ErrorOf(f.TryLock(background, "k")) })
	f.next("Acquire").drop()
	f.next("Acquire").refuse(codes.Aborted, "held")
	Equal(t, Fails(t, Receive(t, err), "held", "").OutcomeUnknown, true)
}

func TestOnlyWaitsOutlastTheRetryTimeout(t *testing.T) {
	f := newFake(t, 1)
	f.config.RetryTimeout = time.Second
	for _, c := range []struct {
		lock func(context.Context, string, ...LockOption) (*Lock, error)
		want error
	}{{f.TryLock, ErrUnavailable}, {f.Lock, nil}} {
		err, acquire := Async(func() error { return ErrorOf(c.lock(background, "k")) }), f.next("Acquire")
		time.Sleep(f.config.RetryTimeout)
		acquire.refuse(codes.Unavailable, "no_quorum")
		if c.want == nil {
			f.next("Acquire").reply(granted)
		}
		Is(t, Receive(t, err), c.want)
	}
}

func TestWaitMovesOnlyIfItsGatewayAloneIsCutOff(t *testing.T) {
	f := newFake(t, 2, func(c *Config) { c.TTL = 15 * time.Second })
	var before, after pb.AcquireRequest
	lock, first := f.beginLock(background), f.next("Acquire", &before)
	answer := func(check *call, works bool) {
		Is(t, first.Context().Err(), nil)
		if works {
			check.reply(&Key{})
		} else {
			check.refuse(codes.Unavailable, "no_quorum")
		}
	}
	for _, round := range []struct{ otherWorks, recovers bool }{{true, true}, {false, false}, {true, false}} {
		answer(f.next("Get"), false)
		// These go to the other gateway, and to a new connection to the own one.
		for _, check := range []*call{f.next("Get"), f.next("Get")} {
			answer(check, round.otherWorks && check.gateway != first.gateway)
		}
		if round.otherWorks {
			answer(f.next("Get"), round.recovers)
		}
	}
	second := f.next("Acquire", &after)
	Equal(t, second.gateway, 1-first.gateway)
	Equal(t, after.RequestId != before.RequestId, true) // a grant for the old id would be released
	Receive(t, first.Context().Done())
	second.reply(granted)
	Is(t, Receive(t, lock).Err(), nil)
}

func TestCloseEndsCallsInFlight(t *testing.T) {
	f := newFake(t, 1)
	lock := f.hold()
	calls := map[string]func() error{
		"Acquire": func() error { return ErrorOf(f.Lock(background, "k")) },
		"Get":     func() error { return ErrorOf(f.Get(background, "k")) },
		"Watch":   func() error { return f.Watch(background, "k", "", nil) },
		"Observe": func() error { return f.Observe(background, "e", func(Observation) error { return f.Close() }) },
	}
	results, arrived := make(map[string]<-chan error), make(map[string]*call)
	for name, run := range calls {
		results[name], arrived[name] = Async(run), f.next(name)
	}
	f.advance(validFor / 2)
	f.next("Renew")
	arrived["Observe"].SendMsg(&pb.ObserveResponse{}) // its callback closes the client
	for name, run := range calls {
		Is(t, Receive(t, results[name]), ErrClosed)
		Is(t, run(), ErrClosed)
	}
	Is(t, lock.Context().Err(), context.Canceled)
	Equal(t, f.releases.Load(), 0)
	Is(t, lock.Release(), ErrClosed)
	Equal(t, f.releases.Load() > 0, true)
}

func TestOnlyAFewSlowRenewalsAreRepeatedAtOnce(t *testing.T) {
	f := newFake(t, 1)
	const locks = 10 * maxScouts
	for range locks {
		f.hold()
	}
	began := time.Now()
	f.advance(validFor / 2)
	for range 2 * locks {
		f.next("Renew")
	}
	Equal(t, time.Since(began) > 2*f.pace.longestPause(), true)
}
