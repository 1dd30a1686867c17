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

// checkForm names the mistake in an address that has more than a host and a port.
func checkForm(text string) error {
	switch {
	case strings.HasPrefix(text, "unix:"):
		return errors.New("a gateway has no Unix socket")
	case strings.Contains(text, "://"):
		return errors.New("leave out the scheme; Config.TLS turns encryption on")
	case strings.Contains(text, "?"):
		return errors.New("options belong in Config")
	case strings.ContainsAny(text, ",;") || len(strings.Fields(text)) > 1:
		return errors.New("each gateway needs its own entry in Config.Gateways")
	case strings.Contains(text, "@"):
		return errors.New("credentials belong in Config.AccessToken")
	case strings.ContainsAny(text, "/#"):
		return errors.New("leave out the path")
	case strings.TrimSpace(text) != text || strings.ContainsAny(text, `"'`):
		return errors.New("leave out white space and quotes")
	case text != "" && strings.Trim(text, "0123456789") == "":
		return errors.New("the host is missing")
	}
	return nil
}

// parseName accepts a host with or without a port, as gRPC's targets do.
func parseName(text string) (*name, error) {
	if err := checkForm(text); err != nil {
		return nil, err
	}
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
	switch {
	case err != nil:
		return "", "", errors.New("it has too many colons; an IPv6 address goes into brackets, as in [::1]:7450")
	case port == "":
		return "", "", errors.New("the port is missing after the colon")
	}
	if number, err := net.LookupPort("tcp", port); err != nil || number == 0 {
		return "", "", errors.New("the port must be a number from 1 to 65535")
	}
	return cmp.Or(host, "localhost"), port, nil
}

func isIP(host string) bool {
	_, err := netip.ParseAddr(host)
	return err == nil
}

func (n *name) hostPort() string { return net.JoinHostPort(n.host, n.port) }

func (n *name) lacksPort() bool {
	return n.port == defaultPort && !strings.HasSuffix(n.text, ":"+defaultPort)
}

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
