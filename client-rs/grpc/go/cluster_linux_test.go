package leasehold_test

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	. "leasehold"
	"leasehold/leaseholdtest"
)

var ctx = context.Background()

func startNode(t *testing.T) *leaseholdtest.Node {
	t.Parallel()
	return leaseholdtest.Start(t)
}

func open(t *testing.T, config Config) *Client {
	t.Helper()
	client, err := Connect(ctx, config)
	Is(t, err, nil)
	t.Cleanup(func() { client.Close() })
	return client
}

// start runs a program until the test ends, and returns its output.
func start(t *testing.T, cmd *exec.Cmd) *bufio.Reader {
	output := Must(cmd.StdoutPipe())
	cmd.Stderr, cmd.SysProcAttr = cmd.Stdout, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	Is(t, cmd.Start(), nil)
	t.Cleanup(func() { cmd.Process.Kill(); cmd.Wait() })
	return bufio.NewReader(output)
}

func startGateway(t *testing.T, node *leaseholdtest.Node) (string, *os.Process) {
	program := filepath.Join(filepath.Dir(os.Getenv("LEASEHOLDD")), "leasehold-grpc")
	cmd := exec.Command(program, "--listen=127.0.0.1:0", "--endpoints="+node.Address())
	_, rest, _ := strings.Cut(Must(start(t, cmd).ReadString('\n')), "listening on ")
	return strings.Fields(rest)[0], cmd.Process
}

func awaitWaiters(t *testing.T, c *Client, key string, count uint32) {
	t.Helper()
	Eventually(t, func() bool { return Must(c.Get(ctx, key)).WaiterCount == count })
}

func TestFrozenGatewayCostsNoLockWaitOrStream(t *testing.T) {
	node := startNode(t)
	a, first := startGateway(t, node)
	b, second := startGateway(t, node)
	second.Signal(syscall.SIGSTOP) // so that everything begins at the first gateway
	c := open(t, Config{Gateways: []string{a, b}, TTL: 8 * time.Second})
	held, leader := Must(c.Lock(ctx, "k")), Must(c.Campaign(ctx, "e", nil))
	waiter := Async(func() error { return ErrorOf(c.Lock(ctx, "k")) })
	seen, _ := Collect(func(add func(Observation) error) error { return c.Observe(ctx, "e", add) })
	updates, _ := Collect(func(add func(Update) error) error { return c.Watch(ctx, "quiet", "", add) })
	Receive(t, seen)
	Receive(t, updates)
	awaitWaiters(t, c, "k", 1)
	second.Signal(syscall.SIGCONT)
	first.Signal(syscall.SIGSTOP)

	Equal(t, Receive(t, seen), Observation{})
	Eventually(t, func() bool { return Receive(t, seen).Leader.GetToken() == leader.Token() })
	Eventually(t, func() bool { return Receive(t, updates).Stale })
	Eventually(t, func() bool { return !Receive(t, updates).Stale })
	Is(t, held.Release(), nil)
	Is(t, Receive(t, waiter), nil)
}

// With a single gateway, only the keepalive can notice.
func TestStreamNoticesThatItsOnlyGatewayIsFrozen(t *testing.T) {
	address, gateway := startGateway(t, startNode(t))
	c := open(t, Config{Gateways: []string{address}})
	seen, _ := Collect(func(add func(Observation) error) error { return c.Observe(ctx, "e", add) })
	Eventually(t, func() bool { return Receive(t, seen).Vacant })
	gateway.Signal(syscall.SIGSTOP)
	Equal(t, Receive(t, seen), Observation{})
	gateway.Signal(syscall.SIGCONT)
	Equal(t, Receive(t, seen).Vacant, true)
}

// Each gateway has its own node, so that one of them can lose its cluster. Only cursors and handles
// would tell the two clusters apart.
func TestWaitAndStreamLeaveAGatewayThatIsCutOff(t *testing.T) {
	doomed, healthy := startNode(t), leaseholdtest.Start(t)
	a, _ := startGateway(t, doomed)
	b, second := startGateway(t, healthy)
	second.Signal(syscall.SIGSTOP) // so that everything begins at the first gateway
	c := open(t, Config{Gateways: []string{a, b}})
	doomed.Close()
	waiter := Async(func() error { return ErrorOf(c.Campaign(ctx, "e", nil)) })
	updates, _ := Collect(func(add func(Update) error) error { return c.WatchPrefix(ctx, "", "", add) })
	second.Signal(syscall.SIGCONT)
	Is(t, Receive(t, waiter), nil)
	Eventually(t, func() bool { return Receive(t, updates).Reset })
}

func TestOverlappingRenewalsKeepTheLock(t *testing.T) {
	address, gateway := startGateway(t, startNode(t))
	c := open(t, Config{Gateways: []string{address}})
	locks := []*Lock{Must(c.Lock(ctx, "k")), Must(c.Campaign(ctx, "e", nil))}
	Eventually(t, func() bool { return locks[0].Remaining() < 9*time.Second })
	gateway.Signal(syscall.SIGSTOP)
	time.Sleep(3 * time.Second)
	gateway.Signal(syscall.SIGCONT)
	for _, lock := range locks {
		Eventually(t, func() bool { return lock.Remaining() > 9*time.Second })
		Is(t, lock.Release(), nil)
	}
}

func TestReleaseReportsALossThatNoRenewalHasSeen(t *testing.T) {
	node := startNode(t)
	c := open(t, Config{Gateways: node.Config().Gateways, TTL: 10 * time.Minute})
	Eventually(t, func() bool { // on a busy machine, attempts can overlap
		lock := Must(c.Lock(ctx, "k"))
		node.Lose("k")
		return errors.Is(lock.Release(), ErrLost)
	})
}

func TestLocksAndWaits(t *testing.T) {
	c := open(t, Config{Gateways: startNode(t).Config().Gateways, Label: "checkout-7"})
	lock := Must(c.Lock(ctx, "k", Value([]byte("v"))))
	holder := Must(c.Get(ctx, "k")).Holders[0]
	Equal(t, holder.Label+" "+string(holder.Value), "checkout-7 v")
	_, err := c.TryLock(ctx, "k")
	Is(t, err, ErrHeld)
	Equal(t, Fails(t, err, "held", "").OutcomeUnknown, false)

	Eventually(t, func() bool { // on a busy machine, the deadline can beat the cluster's answer
		short, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		_, err = c.Lock(short, "k")
		Is(t, err, context.DeadlineExceeded)
		Is(t, err, short.Err())
		return !err.(*Error).OutcomeUnknown
	})
	wait, cancel := context.WithCancel(ctx)
	waiter := Async(func() error { return ErrorOf(c.Lock(wait, "k")) })
	awaitWaiters(t, c, "k", 1)
	cancel()
	Is(t, Receive(t, waiter), context.Canceled)
	awaitWaiters(t, c, "k", 0)
	Is(t, lock.Release(), nil)
	Is(t, lock.Release(), nil)
	Is(t, lock.Err(), ErrReleased)

	reader := Must(c.Lock(ctx, "k", Shared()))
	Equal(t, Must(c.TryLock(ctx, "k", Shared())).Floor(), reader.Token())
	Equal(t, fmt.Sprint(Must(c.Lock(ctx, "s", Permits(2, 3))).Slots()), "[0 1]")
	Is(t, ErrorOf(c.TryLock(ctx, "s", Permits(2, 3))), ErrHeld)
	Fails(t, ErrorOf(c.Lock(ctx, "s", Permits(0, 3))), "permits_out_of_range", "")
	Fails(t, ErrorOf(c.Lock(ctx, "s", Permits(1, 0))), "permits_out_of_range", "capacity")
	Fails(t, ErrorOf(c.Lock(ctx, "s", Permits(4, 3))), "permits_out_of_range", "")
	Fails(t, ErrorOf(c.Lock(ctx, "")), "key_empty", "")
	Fails(t, ErrorOf(c.Lock(ctx, "\xff")), "malformed", "UTF-8")
	Equal(t, Fails(t, ErrorOf(c.Lock(ctx, "k", Value(make([]byte, 20000)))), "frame_too_large", "").OutcomeUnknown, false)
}

func TestElectionIsObservedAndWatched(t *testing.T) {
	c := open(t, Config{Gateways: startNode(t).Config().Gateways})
	leader := Must(c.Campaign(ctx, "e", []byte("old")))
	var state Update
	Is(t, c.Watch(ctx, "e", "", func(u Update) error { state = u; return io.EOF }), io.EOF)
	Equal(t, state.Reset && state.Keys[0].Holders[0].Token == leader.Token(), true)
	seen, _ := Collect(func(add func(Observation) error) error { return c.Observe(ctx, "e", add) })
	Eventually(t, func() bool { return string(Receive(t, seen).Leader.GetValue()) == "old" })
	Is(t, leader.Release(), nil)
	Eventually(t, func() bool { return Receive(t, seen).Vacant })
	Must(c.Campaign(ctx, "e", []byte("new")))
	updates, _ := Collect(func(add func(Update) error) error { return c.Watch(ctx, "e", state.Cursor, add) })
	Eventually(t, func() bool {
		events := Receive(t, updates).Events
		return len(events) > 0 && string(events[0].Value) == "new"
	})
}

func TestPausedProcessSeesTheLossAtOnce(t *testing.T) {
	if gateway := os.Getenv("PAUSED_HOLDER_GATEWAY"); gateway != "" {
		lock := Must(open(t, Config{Gateways: []string{gateway}, TTL: 2 * time.Second}).Lock(ctx, "k"))
		fmt.Println("held")
		os.Stdin.Read(make([]byte, 1))
		fmt.Println(lock.Context().Err(), errors.Is(lock.Err(), ErrLost))
		return
	}
	node := startNode(t)
	cmd := exec.Command(os.Args[0], "-test.run="+t.Name())
	cmd.Env = []string{"PAUSED_HOLDER_GATEWAY=" + node.Config().Gateways[0]}
	input := Must(cmd.StdinPipe())
	output := start(t, cmd)
	Equal(t, Must(output.ReadString('\n')), "held\n")
	cmd.Process.Signal(syscall.SIGSTOP)
	Must(node.Client().Lock(ctx, "k"))
	input.Close()
	cmd.Process.Signal(syscall.SIGCONT)
	Equal(t, Must(output.ReadString('\n')), "context canceled true\n")
}

// The gateways' certificates have different names, and the access token covers only "red/".
func TestSecureGateways(t *testing.T) {
	gateways := strings.Fields(os.Getenv("SECURE_GATEWAYS"))
	if len(gateways) == 0 {
		t.Skip("../tests/grpc/foreign/go.rs starts the secure cluster")
	}
	t.Parallel()
	trusted := &tls.Config{RootCAs: x509.NewCertPool()}
	trusted.RootCAs.AppendCertsFromPEM([]byte(os.Getenv("SECURE_CA")))
	token := os.Getenv("SECURE_TOKEN") + "\n"
	c := open(t, Config{Gateways: gateways, TLS: trusted, AccessToken: token, Label: "job"})
	Must(c.Lock(ctx, "red/k"))
	Equal(t, Must(c.Get(ctx, "red/k")).Holders[0].Label, "red/job")
	Fails(t, ErrorOf(c.Lock(ctx, "blue/k")), "permission_denied", "")
	Fails(t, c.WatchPrefix(ctx, "", "", nil), "permission_denied", "NAME/")

	_, err := Connect(ctx, Config{Gateways: gateways, TLS: trusted, AccessToken: "invented"})
	refusals := strings.Count(Fails(t, err, "identity_refused", "").Message, "refuses this access token")
	Equal(t, refusals, len(gateways)) // so TLS has succeeded with each gateway
	_, err = Connect(ctx, Config{Gateways: gateways, TLS: &tls.Config{RootCAs: x509.NewCertPool()}})
	Fails(t, err, "unreachable", "unknown authority")
	_, err = Connect(ctx, Config{Gateways: gateways, TLS: &tls.Config{RootCAs: trusted.RootCAs, ServerName: "192.0.2.1"}})
	Fails(t, err, "unreachable", "not of a node")
	Fails(t, ErrorOf(Connect(ctx, Config{Gateways: gateways})), "unreachable", "Config.TLS")
}

func TestLeaderChangesItsValue(t *testing.T) {
	c := open(t, Config{Gateways: startNode(t).Config().Gateways})
	leader := Must(c.Campaign(ctx, "e", []byte("old")))
	Is(t, leader.Proclaim(ctx, []byte("\xffnew")), nil)
	Fails(t, leader.Proclaim(ctx, make([]byte, 4097)), "value_too_large", "")
	holder := Must(c.Get(ctx, "e")).Holders[0]
	Equal(t, string(holder.Value), "\xffnew")
	Equal(t, holder.Token, leader.Token())
	Is(t, leader.Release(), nil)
	Is(t, leader.Proclaim(ctx, nil), ErrReleased)
}

func TestStuckLeaderIsReplaced(t *testing.T) {
	c := open(t, Config{Gateways: startNode(t).Config().Gateways, TTL: 3 * time.Second})
	stuck := Must(c.Lock(ctx, "e", Candidate(nil), WithProgressTimeout(100*time.Millisecond)))
	Is(t, Receive(t, Async(func() error { return ErrorOf(c.Campaign(ctx, "e", nil)) })), nil)
	Is(t, stuck.Err(), ErrLost)
}

func TestKeyStaysTakenForItsMinimumHoldOrLockDelay(t *testing.T) {
	const taken = 3 * time.Second
	gateways := startNode(t).Config().Gateways
	interrupt := func(c *Client, key string, options ...LockOption) {
		working, cancel := context.WithCancel(ctx)
		c.Run(working, key, func(context.Context, *Lock) error { cancel(); return nil }, options...)
	}
	for key, use := range map[string]func(*Client, string){
		"minimum hold":       func(c *Client, key string) { Must(c.Lock(ctx, key, MinHold(taken))).Release() },
		"interrupted work":   func(c *Client, key string) { interrupt(c, key, LockDelay(taken)) },
		"interrupted leader": func(c *Client, key string) { interrupt(c, key, LockDelay(taken), Candidate(nil)) },
		"loss": func(c *Client, key string) {
			lock := Must(c.Lock(ctx, key, MinHold(time.Second), LockDelay(taken), WithProgressTimeout(100*time.Millisecond)))
			<-lock.Context().Done()
			lock.Release()
		},
	} {
		t.Run(key, func(t *testing.T) {
			t.Parallel()
			c, began := open(t, Config{Gateways: gateways, TTL: longTTL}), time.Now()
			use(c, key)
			Is(t, Receive(t, Async(func() error { return ErrorOf(c.Lock(ctx, key)) })), nil)
			Equal(t, time.Since(began) >= taken, true)
		})
	}
}

func TestOnlyASuccessSkipsTheLockDelay(t *testing.T) {
	c := open(t, Config{Gateways: startNode(t).Config().Gateways})
	for key, outcome := range map[string]error{"succeeds": nil, "fails": io.EOF} {
		Equal(t, c.Run(ctx, key, func(context.Context, *Lock) error { return outcome }, LockDelay(time.Minute)), outcome)
	}
	Is(t, ErrorOf(c.TryLock(ctx, "succeeds")), nil)
	Is(t, ErrorOf(c.TryLock(ctx, "fails")), ErrHeld)
}
