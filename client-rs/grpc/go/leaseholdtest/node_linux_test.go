package leaseholdtest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"leasehold"
)

var isChild = os.Getenv("IS_CHILD") != ""

// failingChild runs the calling test in another process, and returns its output.
func failingChild(t *testing.T, variables ...string) string {
	cmd := exec.Command(os.Args[0], "-test.run="+t.Name())
	cmd.Env = append(append(os.Environ(), "IS_CHILD=1"), variables...)
	output, err := cmd.CombinedOutput()
	if err == nil {
		t.Fatalf("the child passed: %s", output)
	}
	return string(output)
}

func TestLose(t *testing.T) {
	t.Setenv("LEASEHOLD_CLUSTER", "production")
	node := Start(t)
	defer node.Close()
	lock, err := node.Client().Lock(context.Background(), "two\nlines")
	if err != nil {
		t.Fatal(err)
	}
	node.Lose(lock.Key())
	<-lock.Context().Done()
	if err := lock.Release(); !errors.Is(err, leasehold.ErrLost) {
		t.Fatal(err)
	}
}

func TestPause(t *testing.T) {
	node := StartWithShards(t, 4)
	lock, err := node.Client().Lock(context.Background(), "before")
	if err != nil {
		t.Fatal(err)
	}
	node.Pause()
	<-lock.Context().Done()
	node.Resume()
	if _, err := node.Client().Lock(context.Background(), "after"); err != nil {
		t.Fatal(err)
	}
	node.Pause()
}

func TestShardsReachTheServer(t *testing.T) {
	if isChild {
		StartWithShards(t, 65)
	} else if output := failingChild(t); !strings.Contains(output, "1..=64") {
		t.Error(output)
	}
}

func TestMistakesFailTheTest(t *testing.T) {
	if isChild {
		Start(t).Lose("free")
		return
	}
	for want, output := range map[string]string{
		`cannot lose "free"`:           failingChild(t),
		"Install the leasehold-server": failingChild(t, "LEASEHOLDD=", "PATH="),
		"/no/such/program":             failingChild(t, "LEASEHOLDD=/no/such/program"),
	} {
		if !strings.Contains(output, want) {
			t.Errorf("got %s, want %s", output, want)
		}
	}
}

func TestProgramsDieWithAKilledTest(t *testing.T) {
	if isChild {
		node := Start(t)
		fmt.Println(node.Address(), node.Config().Gateways[0])
		syscall.Kill(os.Getpid(), syscall.SIGKILL)
	}
	addresses := strings.Fields(failingChild(t))
	if len(addresses) != 2 {
		t.Fatal(addresses)
	}
	for began := time.Now(); len(addresses) > 0; time.Sleep(10 * time.Millisecond) {
		if listener, err := net.Listen("tcp", addresses[0]); err == nil {
			listener.Close()
			addresses = addresses[1:]
		} else if time.Since(began) > time.Minute {
			t.Fatal(err)
		}
	}
}
