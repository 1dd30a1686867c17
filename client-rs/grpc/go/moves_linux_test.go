package leasehold_test

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"flag"
	"fmt"
	"math/big"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/dns/dnsmessage"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"

	. "leasehold"
	"leasehold/leaseholdtest"
	pb "leasehold/leaseholdv1"
)

var ttl = flag.Duration("ttl", 10*time.Second, "the TTL while gateways move; less needs an idle machine")

// hold takes locks at the site. The result checks that they outlast another TTL.
func (s *site) hold(config Config) (isKept func()) {
	config.Gateways, config.TTL = append(config.Gateways, s.address()), *ttl
	c := open(s.t, config)
	var locks [6]*Lock // more than there are scouts
	for i := range locks {
		locks[i] = Must(c.Lock(ctx, fmt.Sprint(s.host, i)))
	}
	return func() {
		s.t.Helper()
		time.Sleep(*ttl)
		for _, lock := range locks {
			Is(s.t, lock.Err(), nil)
			Is(s.t, lock.Release(), nil)
		}
		Is(s.t, Must(c.TryLock(ctx, locks[0].Key())).Release(), nil)
	}
}

// moves are the troubles in which a lock must be kept.
var moves = map[string]func(*site){
	"rollout behind one name": func(s *site) {
		pods := []*pod{s.start(), s.start()}
		s.list(pods...)
		isKept := s.hold(Config{})
		for i := range pods {
			pods[i].stop()
			time.Sleep(*ttl / 8)
			pods[i] = s.start()
			s.list(pods...)
			time.Sleep(*ttl / 4)
		}
		isKept()
	},
	"rollout behind two names": func(s *site) {
		other := newSite(s.t, s.gateway)
		pods := map[*site]*pod{s: s.begin(), other: other.begin()}
		isKept := s.hold(Config{Gateways: []string{other.address()}})
		for site, pod := range pods {
			pod.stop()
			time.Sleep(*ttl / 8)
			site.begin()
			time.Sleep(*ttl / 4)
		}
		isKept()
	},
	"the only gateway returns elsewhere": func(s *site) {
		old := s.begin()
		isKept := s.hold(Config{})
		old.stop()
		time.Sleep(*ttl / 15)
		s.begin()
		isKept()
	},
	"the old address is silent": func(s *site) {
		old := s.begin()
		isKept := s.hold(Config{})
		old.freeze(forever)
		s.begin()
		isKept()
	},
	"all addresses but one freeze": func(s *site) {
		pods := []*pod{s.begin()}
		for range 19 {
			pods = append(pods, s.start())
		}
		s.list(pods...)
		isKept := s.hold(Config{})
		for _, p := range pods[:len(pods)-1] {
			p.freeze(forever)
		}
		isKept()
	},
	"look-ups take longer than a renewal may": func(s *site) {
		old := s.begin()
		isKept := s.hold(Config{})
		s.answer(record{delay: 4 * time.Second}, s.start()) // the resolver gives up after 5 s
		time.Sleep(*ttl/3 + 5*time.Second)
		old.stop()
		isKept()
	},
	"look-ups get lost during a move": func(s *site) {
		old := s.begin()
		isKept := s.hold(Config{})
		s.answer(record{drop: true})
		old.stop()
		time.Sleep(*ttl * 2 / 5)
		s.begin()
		isKept()
	},
	"look-ups fail during a move": func(s *site) {
		old := s.begin()
		isKept := s.hold(Config{})
		s.answer(record{code: dnsmessage.RCodeServerFailure})
		old.stop()
		time.Sleep(*ttl * 2 / 5)
		s.begin()
		isKept()
	},
	"the name is gone, and the connection breaks": func(s *site) {
		p := s.begin()
		isKept := s.hold(Config{})
		s.answer(record{code: dnsmessage.RCodeNameError})
		time.Sleep(*ttl / 2)
		p.reset()
		isKept()
	},
	"the name is wrong, but the connection works": func(s *site) {
		s.begin()
		isKept := s.hold(Config{})
		s.begin().stop()
		time.Sleep(*ttl / 2)
		isKept()
	},
	"a name appears later": func(s *site) {
		later, old := newSite(s.t, s.gateway), s.begin()
		successor := later.start()
		isKept := s.hold(Config{Gateways: []string{later.address()}})
		later.list(successor)
		old.stop()
		isKept()
	},
	"the connection falls silent": func(s *site) {
		p := s.begin()
		isKept := s.hold(Config{})
		p.freeze(0)
		isKept()
	},
	"a load balancer keeps picking a frozen gateway": func(s *site) {
		p := s.begin()
		isKept := s.hold(Config{})
		p.freeze(10)
		isKept()
	},
	"reconnecting hangs": func(s *site) {
		p := s.begin()
		isKept := s.hold(Config{})
		p.freeze(2)
		p.reset()
		isKept()
	},
	"a tunnel of the proxy falls silent": func(s *site) {
		p := s.start()
		s.host = strings.Replace(s.host, "direct", "proxied", 1) // which only the proxy knows
		tunnels.Store(s.host, p.listener.Addr().String())
		isKept := s.hold(Config{})
		p.freeze(1)
		isKept()
	},
	"the address passes to a web server": func(s *site) {
		server := httptest.NewServer(http.NotFoundHandler())
		defer server.Close()
		passesTo(s, server.Listener.Addr().String())
	},
	"the address passes to a service that finds nothing": func(s *site) {
		passesTo(s, startService(s.t, func(any, grpc.ServerStream) error {
			return status.Error(codes.NotFound, "no such thing")
		}))
	},
	"the address passes to a service that accepts everything": func(s *site) {
		passesTo(s, startService(s.t, func(_ any, stream grpc.ServerStream) error {
			return stream.SendMsg(&pb.ReleaseResponse{})
		}))
	},
	"the address passes to another cluster": func(s *site) {
		passesTo(s, leaseholdtest.Start(s.t).Config().Gateways[0])
	},
	"the new address has TLS": func(s *site) {
		var trusted *tls.Config
		s.tls, trusted = certify(s.host)
		old := s.begin()
		isKept := s.hold(Config{TLS: trusted})
		old.stop()
		time.Sleep(*ttl / 15)
		s.begin()
		isKept()
	},
}

// passesTo moves the gateway away. The name follows after a renewal has met the stranger.
func passesTo(s *site, stranger string) {
	old := s.begin()
	isKept := s.hold(Config{})
	old.passTo(stranger)
	time.Sleep(*ttl * 2 / 5)
	s.begin()
	isKept()
}

func startService(t *testing.T, handler grpc.StreamHandler) string {
	listener, server := Must(net.Listen("tcp", "127.0.0.1:0")), grpc.NewServer(grpc.UnknownServiceHandler(handler))
	go server.Serve(listener)
	t.Cleanup(server.Stop)
	return listener.Addr().String()
}

// certify returns the settings of a server with this name, and of its clients.
func certify(host string) (server, client *tls.Config) {
	public, private, _ := ed25519.GenerateKey(rand.Reader)
	template := &x509.Certificate{SerialNumber: big.NewInt(1), DNSNames: []string{host}, NotAfter: time.Now().Add(time.Hour)}
	der := Must(x509.CreateCertificate(rand.Reader, template, template, public, private))
	client = &tls.Config{RootCAs: x509.NewCertPool()}
	client.RootCAs.AddCert(Must(x509.ParseCertificate(der)))
	certificate := tls.Certificate{Certificate: [][]byte{der}, PrivateKey: private}
	return &tls.Config{Certificates: []tls.Certificate{certificate}, NextProtos: []string{"h2"}}, client
}

// It runs alone, because dozens of nodes that start at once can stall the machine for a TTL.
func TestLockIsKeptWhileAnyGatewayCanBeReached(t *testing.T) {
	gateway := leaseholdtest.Start(t).Config().Gateways[0]
	for name, move := range moves {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			move(newSite(t, gateway))
		})
	}
}

func TestTLSVerifiesTheConfiguredName(t *testing.T) {
	s := newSite(t, startNode(t).Config().Gateways[0])
	var trusted *tls.Config
	s.tls, trusted = certify("other.direct.test")
	s.begin()
	config := Config{Gateways: []string{s.address()}, TLS: trusted}
	Fails(t, ErrorOf(Connect(ctx, config)), "unreachable", "not "+s.host)
	trusted.ServerName = "other.direct.test"
	open(t, config)
}

func TestNoProxyIsDecidedByTheName(t *testing.T) {
	gateway := startNode(t).Config().Gateways[0]
	s := newSite(t, gateway)
	_, s.port, _ = net.SplitHostPort(gateway)
	s.answer(record{ips: []string{"0.0.0.0"}}) // this machine, but not exempt from proxies as loopback is
	open(t, Config{Gateways: []string{s.address()}})
}

func TestAFailureBehindAProxyNamesIt(t *testing.T) {
	err := ErrorOf(Connect(ctx, Config{Gateways: []string{"nowhere.proxied.test:7450"}}))
	Fails(t, err, "unreachable", "through the proxy 127.0.0.1:")
	Fails(t, err, "unreachable", "NO_PROXY")
}

func TestEveryFormOfAnAddressWorks(t *testing.T) {
	gateway := startNode(t).Config().Gateways[0]
	_, port, _ := net.SplitHostPort(gateway)
	records.Store("forms.direct.test", record{ips: []string{"127.0.0.1"}})
	for _, host := range []string{"", "localhost", "127.0.0.1", "[127.0.0.1]", "forms.direct.test"} {
		open(t, Config{Gateways: []string{host + ":" + port}})
	}
	for address, want := range map[string]string{
		"forms.direct.test": "127.0.0.1:443", "127.0.0.1": "127.0.0.1:443", "::1": "[::1]:443", "[::1]": "[::1]:443",
		"[::1]:7": "[::1]:7", "127.0.0.1:https": "127.0.0.1:https",
	} {
		Fails(t, ErrorOf(Connect(ctx, Config{Gateways: []string{address}, DialOptions: refuseToDial})), "unreachable", "to "+want)
	}
	Fails(t, ErrorOf(Connect(ctx, Config{Gateways: []string{"127.0.0.1"}, DialOptions: refuseToDial})), "unreachable", "without a port")
	for address, mistake := range map[string]string{
		"": "empty", "localhost:": "port is missing", "a:1:2": "too many colons", "7450": "host is missing",
		"https://gw.test:7450": "scheme", "dns:///gw.test:7450": "scheme", "unix:/run/gw": "no Unix socket",
		"a:7450,b:7450": "its own entry", "a:7450 b:7450": "its own entry", "a:7450?ca=ca.pem": "options",
		"a:7450/": "path", "me@a:7450": "AccessToken", " a:7450": "white space", "a:74500": "65535", "a:port": "65535",
	} {
		Fails(t, ErrorOf(Connect(ctx, Config{Gateways: []string{address}})), "invalid_config", mistake)
	}
}

var refuseToDial = []grpc.DialOption{grpc.WithContextDialer(func(_ context.Context, address string) (net.Conn, error) {
	return nil, fmt.Errorf("no way to %s", address)
})}

func TestConnectNamesTheMistake(t *testing.T) {
	node := startNode(t)
	connect := func(address string, timeout time.Duration) error {
		return ErrorOf(Connect(ctx, Config{Gateways: []string{address}, RetryTimeout: timeout}))
	}
	records.Store("silent.direct.test", record{drop: true})
	Fails(t, connect(node.Address(), 0), "unreachable", "leasehold-grpc")
	Fails(t, connect("unknown.direct.test:1", 0), "unreachable", "no such host")
	Fails(t, connect("silent.direct.test:1", time.Second), "deadline", "DNS")
}

func TestWaitLeavesAFrozenConnectionOfALoadBalancer(t *testing.T) {
	node := startNode(t)
	s := newSite(t, node.Config().Gateways[0])
	balancer := s.begin()
	noKeepalive := []grpc.DialOption{grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: time.Hour})}
	c := open(t, Config{Gateways: []string{s.address()}, TTL: 5 * time.Second, DialOptions: noKeepalive})
	balancer.freeze(0)
	Is(t, Receive(t, Async(func() error { return ErrorOf(c.Lock(ctx, "k")) })), nil)
}
