package leasehold

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	defaultPort   = "443" // as in gRPC
	longestLookUp = 30 * time.Second
)

// A name is an entry of Config.Gateways. The client looks it up itself, because gRPC would do so
// only every 30 s.
type name struct {
	text, host, port string
	proxied          bool   // the proxy looks the host up
	proxy            string // its address, without credentials

	settled     context.Context // ends with the first look-up
	settle      func()
	suspect     atomic.Bool // a call has failed since the last look-up began
	slowLookUps sync.Mutex  // held by the one look-up that may take long
}

// parseName accepts the same forms as gRPC's targets.
func parseName(text string) (*name, error) {
	target, err := url.Parse("dns:///" + text)
	if err != nil {
		return nil, err
	}
	n := &name{text: text}
	if n.host, n.port, err = splitHostPort(strings.TrimPrefix(target.Path, "/")); err != nil {
		return nil, err
	}
	proxy, err := http.ProxyFromEnvironment(&http.Request{URL: &url.URL{Scheme: "https", Host: n.hostPort()}})
	n.proxied = proxy != nil || err != nil // gRPC reports the error
	if proxy != nil {
		n.proxy = proxy.Host
	}
	n.settled, n.settle = context.WithCancel(context.Background())
	if !n.needsLookUps() {
		n.settle()
	}
	return n, nil
}

func splitHostPort(address string) (host, port string, err error) {
	if address == "" {
		return "", "", errors.New("the address is empty")
	}
	if isIP(address) {
		return address, defaultPort, nil
	}
	host, port, err = net.SplitHostPort(address)
	if err != nil {
		host, port, err = net.SplitHostPort(address + ":" + defaultPort)
	}
	if err == nil && port == "" {
		err = errors.New("the port is missing after the colon")
	}
	return cmp.Or(host, "localhost"), port, err
}

func isIP(host string) bool {
	_, err := netip.ParseAddr(host)
	return err == nil
}

func (n *name) hostPort() string { return net.JoinHostPort(n.host, n.port) }

func (n *name) needsLookUps() bool { return !n.proxied && !isIP(n.host) }

// lookUp passes the name's addresses to found, unless it fails. Look-ups overlap, because the
// resolver waits 5 s for a lost answer. To bound their number, only one may outlast the limit.
func (n *name) lookUp(ctx context.Context, limit time.Duration, found func([]string)) {
	if n.slowLookUps.TryLock() {
		defer n.slowLookUps.Unlock()
		defer n.settle()
		limit = longestLookUp
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	addresses, err := net.DefaultResolver.LookupHost(ctx, n.host)
	if err != nil || len(addresses) == 0 {
		return
	}
	for i, ip := range addresses {
		addresses[i] = net.JoinHostPort(ip, n.port)
	}
	found(addresses)
	n.settle()
}

// awaitLookUp waits until the first look-up has ended. It returns false if it gives up.
func (n *name) awaitLookUp(ctx context.Context, deadline time.Time) bool {
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	select {
	case <-n.settled.Done():
	case <-ctx.Done():
	}
	return n.settled.Err() != nil
}
