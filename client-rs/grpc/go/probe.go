package leasehold

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
)

// probe waits for the first gateway that works. A gateway connects to the cluster as the caller
// before it reads a request, so a complaint about an empty key proves that the path is open.
func (c *Client) probe(ctx context.Context) error {
	deadline := time.Now().Add(c.config.RetryTimeout)
	var winner sync.Once
	check := func(g *gateway) []*Error {
		var e *Error
		if errors.As(g.check(ctx, "", time.Until(deadline)), &e) && e.Code != "key_empty" {
			return []*Error{e}
		}
		winner.Do(func() { c.gateways.prefer(g) })
		return nil
	}
	failures := race(c.gateways.names, func(n *name) []*Error {
		if !n.awaitLookUp(ctx, deadline) {
			return []*Error{newError(ErrUnavailable, "deadline", "gateway %s: no answer from DNS", n.text)}
		}
		return race(slices.DeleteFunc(c.gateways.all(), func(g *gateway) bool { return g.name != n }), check)
	})
	if failures == nil {
		return nil
	}
	return c.explain(failures).blame(ctx)
}

// race tries all items at once. It returns nil as soon as one has no failures, or else all failures.
func race[T any](items []T, try func(T) []*Error) (all []*Error) {
	results := make(chan []*Error, len(items))
	for _, item := range items {
		go func() { results <- try(item) }()
	}
	for range items {
		failures := <-results
		if failures == nil {
			return nil
		}
		all = append(all, failures...)
	}
	return all
}

// plainCause matches the failures that need no advice.
var plainCause = regexp.MustCompile(`dialing|from DNS|x509:`)

// otherHost matches a certificate for another host, such as that of a node.
var otherHost = regexp.MustCompile(`IP SANs|certificate is (not )?valid for`)

// explain merges the failures of a probe, and names the usual mistakes.
func (c *Client) explain(failures []*Error) *Error {
	var reasons []string
	failure, isPuzzling := failures[0], false
	for _, e := range failures {
		if e.kind != ErrUnavailable {
			failure = e
		}
		reasons = append(reasons, e.Message)
		isPuzzling = isPuzzling || !e.answered && !plainCause.MatchString(e.Message)
	}
	isProxied := slices.ContainsFunc(c.gateways.names, func(n *name) bool { return n.proxied })
	if isProxied && !failure.answered {
		reasons = append(reasons, "HTTPS_PROXY selects a proxy: to connect directly, add the host to NO_PROXY")
	} else if slices.ContainsFunc(reasons, otherHost.MatchString) {
		reasons = append(reasons, "the address must be that of a gateway (leasehold-grpc), not of a node, "+
			"and name a host in its certificate")
	} else if isPuzzling && !failure.answered {
		reasons = append(reasons, "the address must be that of a gateway (leasehold-grpc), not of a node")
		if c.config.TLS == nil {
			reasons = append(reasons, "if the gateway uses TLS, set Config.TLS")
		}
	}
	if slices.ContainsFunc(c.gateways.names, (*name).lacksPort) && !failure.answered {
		reasons = append(reasons, "an address without a port means port "+defaultPort+", but a gateway's default is 7450")
	}
	failure.Message, failure.OutcomeUnknown = "cannot connect: "+strings.Join(reasons, "; "), false
	return failure
}
