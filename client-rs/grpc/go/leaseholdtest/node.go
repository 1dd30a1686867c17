// Package leaseholdtest starts a throw-away Leasehold node, so that you can test code that uses
// locks. It needs Linux, and the programs leaseholdd and leasehold-grpc.
package leaseholdtest

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"leasehold"
)

// A Node is a real single-node cluster with a gateway, both on free loopback ports.
type Node struct {
	t       testing.TB
	address string
	gateway string
	client  *leasehold.Client

	mu       sync.Mutex
	commands io.WriteCloser
	answers  *bufio.Scanner
	cleanups []func()
}

// Start starts a node, or fails the test. The node stops and deletes its data when the test ends,
// even if the test's process is killed.
//
// Start finds leaseholdd through the variable LEASEHOLDD or the PATH. It looks for leasehold-grpc
// in the same directory, and then in the PATH.
func Start(t testing.TB) *Node {
	t.Helper()
	return StartWithShards(t, 1)
}

// StartWithShards is like [Start], with 1 to 64 shards.
func StartWithShards(t testing.TB, shards int) *Node {
	t.Helper()
	server := os.Getenv("LEASEHOLDD")
	if server == "" {
		server = "leaseholdd"
	}
	server, err := exec.LookPath(server)
	if err != nil {
		t.Fatalf("%v. Install the leasehold-server package "+
			"(see docs/operate/install.md), or set LEASEHOLDD to the program's path", err)
	}
	gateway, err := exec.LookPath(filepath.Dir(server) + "/leasehold-grpc")
	if err != nil {
		gateway, err = exec.LookPath("leasehold-grpc")
	}
	if err != nil {
		t.Fatal("leasehold-grpc was not found. Install the leasehold-grpc package " +
			"(see docs/operate/install.md), or put the program beside leaseholdd")
	}
	n := &Node{t: t}
	t.Cleanup(n.Close)
	if err := n.startServer(server, shards); err != nil {
		t.Fatal("leaseholdd did not start:", err)
	}
	if err := n.startGateway(gateway); err != nil {
		t.Fatal("leasehold-grpc did not start:", err)
	}
	if n.client, err = leasehold.Connect(context.Background(), n.Config()); err != nil {
		t.Fatal(err)
	}
	n.cleanups = append(n.cleanups, func() {
		fmt.Fprintln(n.commands, "resume") // the client would wait for a paused node
		n.client.Close()
	})
	return n
}

// Client returns a connected client with a TTL of 2 s. It is closed with the node.
func (n *Node) Client() *leasehold.Client { return n.client }

// Config returns the settings of that client, including the gateway's address.
func (n *Node) Config() leasehold.Config {
	return leasehold.Config{Gateways: []string{n.gateway}, TTL: 2 * time.Second}
}

// Address returns the node's own HOST:PORT, for the command line and the native libraries.
// Go clients use [Node.Config] instead.
func (n *Node) Address() string { return n.address }

// Lose ends every lock on a key. Each holder notices at its next renewal. If nobody holds the key,
// Lose marks the test as failed. It may be called from any goroutine.
func (n *Node) Lose(key string) {
	n.t.Helper()
	n.ask(fmt.Sprintf("lose %x", key), fmt.Sprintf("lose %q", key))
}

// Pause freezes the node until [Node.Resume], as in an outage. Locks are lost when their TTL runs
// out. The gateway keeps running.
func (n *Node) Pause() {
	n.t.Helper()
	n.ask("pause", "pause")
}

// Resume lets a paused node run again.
func (n *Node) Resume() {
	n.t.Helper()
	n.ask("resume", "resume")
}

func (n *Node) ask(line, what string) {
	n.t.Helper()
	n.mu.Lock()
	defer n.mu.Unlock()
	if _, err := fmt.Fprintln(n.commands, line); err != nil || !n.answers.Scan() {
		n.t.Errorf("cannot %s: the node has stopped", what)
	} else if answer := n.answers.Text(); answer != "ok" {
		n.t.Errorf("cannot %s: %s", what, answer)
	}
}

// Close stops the client, the gateway and the node before the test ends. Calling it is optional.
func (n *Node) Close() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, cleanup := range slices.Backward(n.cleanups) {
		cleanup()
	}
	n.cleanups = nil
}

// startServer starts a node that stops at the end of its standard input.
func (n *Node) startServer(program string, shards int) error {
	var log strings.Builder
	cmd := exec.Command(program, "test-node", fmt.Sprint("--shards=", shards))
	cmd.Stderr = &log
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if n.commands, err = cmd.StdinPipe(); err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	if n.answers = bufio.NewScanner(stdout); !n.answers.Scan() {
		return fmt.Errorf("%v: %s", cmd.Wait(), &log)
	}
	n.address = n.answers.Text()
	n.cleanups = append(n.cleanups, func() {
		n.commands.Close()
		cmd.Wait()
	})
	return nil
}

var listening = regexp.MustCompile(`listening on ([0-9.:]+)`)

func (n *Node) startGateway(program string) error {
	ctx, kill := context.WithCancel(context.Background())
	cmd := exec.CommandContext(ctx, program, "--listen=127.0.0.1:0", "--endpoints="+n.address)
	cmd.Env = []string{} // the user's variables may describe a real cluster
	dieWithThread(cmd)
	stderr, writer := io.Pipe()
	cmd.Stderr = writer
	exited := make(chan struct{})
	go func() {
		defer close(exited)
		runtime.LockOSThread() // no other goroutine can end this thread now
		defer runtime.UnlockOSThread()
		writer.CloseWithError(cmd.Run())
	}()
	n.cleanups = append(n.cleanups, func() {
		kill()
		stderr.Close()
		<-exited
	})
	lines, log := bufio.NewScanner(stderr), ""
	for lines.Scan() {
		if match := listening.FindStringSubmatch(lines.Text()); match != nil {
			n.gateway = match[1]
			go io.Copy(io.Discard, stderr)
			return nil
		}
		log += "\n" + lines.Text()
	}
	return fmt.Errorf("%v%s", lines.Err(), log)
}
