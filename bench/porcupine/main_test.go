package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// enough returns a correct history with all that the language Go needs.
func enough() []call {
	calls := history("grant 1 1-2; promise 1 3-4; refusal 1 9000-9001")
	for token := uint64(2); token < 60; token++ {
		for i, k := range []kind{grant, promise, read, write, release} {
			start := int64(token)*100 + int64(i)
			calls = append(calls, call{k, "Go", "k", token, start, start + 10})
		}
	}
	return calls
}

func expect(t *testing.T, calls []call, s settings, want verdict, text string) {
	t.Helper()
	s.picture = filepath.Join(t.TempDir(), "picture.html")
	var report strings.Builder
	if got := judge(calls, s, &report); got != want || !strings.Contains(report.String(), text) {
		t.Errorf("got %d, want %d and %q:\n%s", got, want, text, &report)
	}
	page, _ := os.ReadFile(s.picture)
	if strings.Contains(string(page), "Go: ") != (want == rejected || want == timedOut) {
		t.Errorf("the picture has %d bytes:\n%s", len(page), &report)
	}
}

var onlyGo = settings{languages: []string{"Go"}, timeout: time.Minute}

func TestAViolationOutweighsTooFewOperations(t *testing.T) {
	calls := history("grant 5 1-2; promise 5 3-50; grant 6 3-9")
	expect(t, calls, onlyGo, rejected, "the lock k, part 0001, is not linearizable")
}

func TestEveryKindAndLanguageIsNeeded(t *testing.T) {
	expect(t, enough(), onlyGo, accepted, "Go: grant=59 release=58 read=58 write=58 expiry=1 refusal=1")
	expect(t, nil, onlyGo, tooFew, "Go: grant=0 (needs 50)")
	expect(t, enough(), settings{languages: []string{"Go", "Java"}}, tooFew, "Java: grant=0 (needs 50)")
	for _, k := range []kind{grant, release, read, refusal} {
		calls := slices.DeleteFunc(enough(), func(c call) bool { return c.Kind == k })
		expect(t, calls, onlyGo, tooFew, fmt.Sprintf("%s=0 (needs", k))
	}
	unknownWrites := enough()
	for i, c := range unknownWrites {
		if c.Kind == write {
			unknownWrites[i].End = never
		}
	}
	expect(t, unknownWrites, onlyGo, tooFew, "write=0 (needs 10)")
	endsWithAHold := append(enough()[1:], history("grant 99 9000-9001")...)
	expect(t, endsWithAHold, onlyGo, tooFew, "expiry=0 (needs 1)")
}

func TestATimeoutIsNoPass(t *testing.T) {
	// No subset of the unknown writes explains the refusal, and Porcupine tries them all.
	calls := append(enough(), history("refusal 200 9500-9501")...)
	for range 60 {
		calls = append(calls, history("write 100 9400-?")...)
	}
	s := settings{languages: []string{"Go"}, timeout: 200 * time.Millisecond}
	expect(t, calls, s, timedOut, "timed out")
}

func TestInput(t *testing.T) {
	const first = `{"kind":"release","language":"Go","key":"k","token":5,"start":1,"end":null}` + "\n"
	if calls, err := readCalls(strings.NewReader(first)); !slices.Equal(calls, history("release 5 1-?")) {
		t.Errorf("got %v, %v", calls, err)
	}
	for line, want := range map[string]string{
		`{"kind":"expiry","token":5,"end":2}`:          `call 2: unknown kind "expiry"`,
		`{"kind":"grant","end":2}`:                     "call 2: the grant has no token",
		`{"kind":"read"}`:                              "call 2: the read has no end",
		`{"kind":"grant","token":5,"start":3,"end":2}`: "call 2: the grant ends before it starts",
		`{"kind":"release","token":5,"until":2}`:       `call 2: json: unknown field "until"`,
		`{"kind":"gra`:                                 "call 2: unexpected EOF",
	} {
		if _, err := readCalls(strings.NewReader(first + line)); fmt.Sprint(err) != want {
			t.Errorf("%s: got %v, want %s", line, err, want)
		}
	}
}
