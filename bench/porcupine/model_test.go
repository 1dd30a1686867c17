package main

import (
	"fmt"
	"math/rand"
	"strings"
	"testing"
	"time"
)

// history parses calls such as "grant 7 10-20; release 7 30-?" on one key.
func history(text string) []call {
	var calls []call
	for item := range strings.SplitSeq(strings.ReplaceAll(text, "?", fmt.Sprint(int64(never))), ";") {
		c := call{Language: "Go", Key: "k"}
		if _, err := fmt.Sscanf(item, "%s %d %d-%d", &c.Kind, &c.Token, &c.Start, &c.End); err != nil {
			panic(fmt.Errorf("%q: %w", item, err))
		}
		calls = append(calls, c)
	}
	return calls
}

func verdictInParts(calls []call, length int) verdict {
	for _, p := range split(operationsByKey(calls), length) {
		if v := p.check(time.Minute); v != accepted {
			return v
		}
	}
	return accepted
}

func TestModel(t *testing.T) {
	const held = "grant 5 1-2; promise 5 3-50; "
	for _, test := range []struct {
		name, calls string
		want        verdict
	}{
		{"a handover", held + "release 5 10-20; grant 6 3-15", accepted},
		{"a double grant", held + "release 5 10-20; grant 6 3-9", rejected},
		{"a lower token", held + "release 5 10-20; grant 4 21-22", rejected},
		{"the same token twice", held + "release 5 10-20; grant 5 21-22", rejected},
		{"a release of another token", held + "release 4 10-20; grant 6 21-22", rejected},

		{"an expiry", held + "grant 6 3-50", accepted},
		{"an expiry before the promised deadline", held + "grant 6 3-49", rejected},
		{"an expiry before a renewed deadline", held + "promise 5 40-90; grant 6 3-60", rejected},
		{"an expiry that only a read saw", held + "read 0 48-49", rejected},
		{"an expiry without a promise", "grant 5 1-2; grant 6 3-4", accepted},
		{"a release after the expiry", held + "grant 6 3-55; release 5 60-61; read 6 62-63", accepted},
		{"a hold that outlives its promise", held + "read 5 80-81", accepted},
		{"a hold that returns after its expiry", held + "read 0 60-61; read 5 80-81", rejected},

		{"reads during a release", held + "release 5 10-20; read 5 11-12; read 0 13-14", accepted},
		{"a slow read", "grant 5 1-9; promise 5 9-50; read 5 2-3; read 0 4-30; release 5 20-21", accepted},
		{"a stale read", held + "release 5 10-20; read 5 21-22", rejected},
		{"a stale read after a late release", held + "release 5 60-61; read 5 62-63", rejected},
		{"a read from the future", "read 5 1-2; grant 5 3-4", rejected},

		{"an unknown release that happened", held + "release 5 10-?; grant 6 3-11", accepted},
		{"an unknown release that did not", held + "release 5 10-?; read 5 80-81", accepted},
		{"an unknown release before its call", held + "release 5 10-?; grant 6 3-9", rejected},
		{"unknown grants", "read 3 1-2; read 3 3-4; read 4 5-6; read 0 7-8; grant 5 1-9", accepted},
		{"an unknown grant during a hold", held + "read 6 10-11", rejected},
		{"an unknown grant with a higher token", "read 6 1-2; grant 5 3-4", rejected},
		{"an unknown grant that returns", "read 6 1-2; read 0 3-4; read 6 5-6", rejected},

		{"a stale write that was refused", "write 6 1-2; write 6 3-4; refusal 5 5-6", accepted},
		{"a stale write that was accepted", "write 6 1-2; write 5 3-4", rejected},
		{"concurrent writes", "write 6 1-3; write 5 2-4", accepted},
		{"a refusal without a reason", "write 5 1-2; refusal 5 3-4", rejected},
		{"an unknown write that happened", "write 6 1-?; refusal 5 3-4", accepted},
		{"an unknown write that did not", "write 6 1-?; write 5 3-4", accepted},
		{"an unknown write that was stale", "write 6 1-2; write 5 3-?", accepted},
		{"an unknown write that was undone", "write 6 1-?; refusal 5 3-4; write 5 5-6", rejected},
	} {
		for _, length := range []int{0, partLen} {
			if got := verdictInParts(history(test.calls), length); got != test.want {
				t.Errorf("%s, in parts of %d: got %d, want %d", test.name, length, got, test.want)
			}
		}
	}
}

// randomHistory returns the calls of a correct lock, and then changes one of them.
func randomHistory(random *rand.Rand) []call {
	var calls []call
	now := int64(100)
	add := func(k kind, token uint64, spread int64) {
		now += 2
		start, end := now-random.Int63n(spread), now+random.Int63n(spread)
		if k == release && random.Intn(4) == 0 {
			end = never
		}
		calls = append(calls, call{k, "Go", "k", token, start, end})
	}
	for token := uint64(1); token <= 8; token++ {
		if random.Intn(5) > 0 {
			add(grant, token, 1+random.Int63n(12))
			add(promise, token, 2)
		}
		add(read, token, 8)
		add(release, token, 3)
		add(read, 0, 6)
	}
	c := &calls[random.Intn(len(calls))]
	if shift := random.Int63n(40) - 20; c.End != never && shift%2 == 0 {
		c.Start, c.End = c.Start+shift, c.End+shift
	} else {
		c.Token = uint64(1 + random.Intn(8))
	}
	return calls
}

func TestSplittingChangesNoVerdict(t *testing.T) {
	random := rand.New(rand.NewSource(1))
	ofSplitHistories := map[verdict]int{}
	for range 3000 {
		calls, length := randomHistory(random), random.Intn(8)
		got, want := verdictInParts(calls, length), verdictInParts(calls, partLen)
		if got != want {
			t.Fatalf("got %d in parts of %d, but %d as a whole: %v", got, length, want, calls)
		}
		if len(split(operationsByKey(calls), length)) > 3 {
			ofSplitHistories[got]++
		}
	}
	if min(ofSplitHistories[accepted], ofSplitHistories[rejected]) < 300 {
		t.Errorf("too few histories were split: %v", ofSplitHistories)
	}
}
