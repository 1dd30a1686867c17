package leasehold_test

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/dns/dnsmessage"

	. "leasehold"
)

// All look-ups of the tests go to their own DNS server, and only the names in proxied.test go to
// their proxy. Go reads the proxy's variables only once.
func init() {
	server := Must(net.ListenPacket("udp", "127.0.0.1:0"))
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("udp", server.LocalAddr().String())
	}}
	proxy := Must(net.Listen("tcp", "127.0.0.1:0"))
	os.Setenv("HTTPS_PROXY", "http://"+proxy.Addr().String())
	os.Setenv("NO_PROXY", ".direct.test")
	go serveDNS(server)
	go serveProxy(proxy)
	AtExit = func() {
		server.Close()
		proxy.Close()
	}
}

// A record is how the DNS server answers for a name.
type record struct {
	ips   []string
	code  dnsmessage.RCode
	delay time.Duration
	drop  bool
}

var records, tunnels sync.Map // by host; a tunnel is where the proxy connects to

func serveDNS(server net.PacketConn) {
	for packet := make([]byte, 1500); ; {
		n, from, err := server.ReadFrom(packet)
		if err != nil {
			return
		}
		var m dnsmessage.Message
		if m.Unpack(packet[:n]) != nil {
			continue
		}
		question, r := m.Questions[0], record{code: dnsmessage.RCodeNameError}
		if found, ok := records.Load(strings.TrimSuffix(question.Name.String(), ".")); ok {
			r = found.(record)
		}
		m.Response, m.RecursionAvailable, m.RCode, m.Additionals = true, true, r.code, nil
		for _, ip := range r.ips {
			if question.Type == dnsmessage.TypeA {
				m.Answers = append(m.Answers, dnsmessage.Resource{
					Header: dnsmessage.ResourceHeader{Name: question.Name, Class: dnsmessage.ClassINET},
					Body:   &dnsmessage.AResource{A: netip.MustParseAddr(ip).As4()},
				})
			}
		}
		if !r.drop {
			time.AfterFunc(r.delay, func() { server.WriteTo(Must(m.Pack()), from) })
		}
	}
}

func serveProxy(listener net.Listener) {
	for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
		go func() {
			defer conn.Close()
			request, err := http.ReadRequest(bufio.NewReader(conn))
			if err != nil {
				return
			}
			if backend, ok := tunnels.Load(request.URL.Hostname()); ok {
				io.WriteString(conn, "HTTP/1.1 200 OK\r\n\r\n")
				new(link).carry(conn, backend.(string))
			}
		}()
	}
}

// A link carries one connection.
type link struct{ requests, replies valve }

func (l *link) freeze() {
	l.requests.isShut.Store(true)
	l.replies.isShut.Store(true)
}

func (l *link) carry(conn net.Conn, backend string) {
	defer conn.Close()
	far, err := net.Dial("tcp", backend)
	if err != nil {
		return
	}
	defer far.Close()
	go func() {
		if l.replies.pass(far, conn); !l.replies.isShut.Load() {
			conn.Close()
		}
	}()
	l.requests.pass(conn, far)
}

// A valve drops or delays the bytes of one direction.
type valve struct{ isShut, isSlow atomic.Bool }

func (v *valve) pass(from, to net.Conn) {
	for bytes := make([]byte, 1<<16); ; {
		n, err := from.Read(bytes)
		if err != nil {
			return
		}
		if v.isSlow.Load() {
			time.Sleep(200 * time.Millisecond)
		}
		if !v.isShut.Load() {
			to.Write(bytes[:n])
		}
	}
}

// A pod stands for a gateway or a load balancer at an address of its own.
type pod struct {
	ip       string
	listener net.Listener

	mu         sync.Mutex
	backend    string
	links      map[net.Conn]*link
	frozenNext int // how many further connections are frozen from the start
}

func (p *pod) serve() {
	for conn, err := p.listener.Accept(); err == nil; conn, err = p.listener.Accept() {
		p.mu.Lock()
		l := new(link)
		if p.links[conn] = l; p.frozenNext > 0 {
			p.frozenNext--
			l.freeze()
		}
		go l.carry(conn, p.backend)
		p.mu.Unlock()
	}
}

func (p *pod) each(f func(net.Conn, *link)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for conn, l := range p.links {
		f(conn, l)
	}
}

const forever = 1 << 30

// freeze freezes the open connections, and this many further ones.
func (p *pod) freeze(further int) {
	p.mu.Lock()
	p.frozenNext = further
	p.mu.Unlock()
	p.each(func(_ net.Conn, l *link) { l.freeze() })
}

func (p *pod) reset() { p.each(func(conn net.Conn, _ *link) { conn.Close() }) }

// passTo gives the address to another server.
func (p *pod) passTo(backend string) {
	p.mu.Lock()
	p.backend = backend
	p.mu.Unlock()
	p.reset()
}

func (p *pod) stop() {
	p.listener.Close()
	p.reset()
}

// A site is a host name whose pods lead to one gateway, and share a port.
type site struct {
	t             *testing.T
	host, gateway string
	port          string
	subnet, pods  int
	tls           *tls.Config
}

var sites atomic.Int32

func newSite(t *testing.T, gateway string) *site {
	subnet := int(sites.Add(1))
	return &site{t: t, host: fmt.Sprintf("site%d.direct.test", subnet), gateway: gateway, port: "0", subnet: subnet}
}

func (s *site) address() string { return s.host + ":" + s.port }

// start starts a pod at a new address.
func (s *site) start() *pod {
	s.pods++
	p := &pod{backend: s.gateway, links: make(map[net.Conn]*link)}
	p.ip = fmt.Sprintf("127.%d.%d.%d", 1+os.Getpid()%250, s.subnet%256, s.pods)
	p.listener = Must(net.Listen("tcp", p.ip+":"+s.port))
	_, s.port, _ = net.SplitHostPort(p.listener.Addr().String())
	if s.tls != nil {
		p.listener = tls.NewListener(p.listener, s.tls)
	}
	s.t.Cleanup(p.stop)
	go p.serve()
	return p
}

func (s *site) answer(r record, pods ...*pod) {
	for _, p := range pods {
		r.ips = append(r.ips, p.ip)
	}
	records.Store(s.host, r)
}

func (s *site) list(pods ...*pod) { s.answer(record{}, pods...) }

// begin starts the only pod of the name.
func (s *site) begin() *pod {
	p := s.start()
	s.list(p)
	return p
}
