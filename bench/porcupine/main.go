// Porcupine judges the calls that client libraries made, from their times and results alone.
//
// Usage:
//
//	porcupine [-languages Rust,Java,Go] [-timeout 1m] HISTORY.jsonl
//
// It exits with 0 if the history is linearizable, 1 if it is not, 2 for bad input, 3 if the search
// timed out, and 4 if the history has too few operations. With 1 and 3 it writes HISTORY.html.
package main

import (
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// A verdict is also the program's exit code.
type verdict int

const (
	accepted verdict = iota
	rejected
	badInput
	timedOut
	tooFew
)

type settings struct {
	languages []string
	timeout   time.Duration
	picture   string
}

func main() {
	languages := flag.String("languages", "Rust,Java,Go", "those that must have enough operations")
	timeout := flag.Duration("timeout", time.Minute, "for the search in each part of the history")
	flag.Parse()
	if flag.NArg() != 1 {
		fail("expected one argument, the file with the history")
	}
	path := flag.Arg(0)
	file, err := os.Open(path)
	if err != nil {
		fail(err)
	}
	calls, err := readCalls(file)
	if err != nil {
		fail(fmt.Errorf("%s: %w", path, err))
	}
	picture := strings.TrimSuffix(path, filepath.Ext(path)) + ".html"
	s := settings{strings.Split(*languages, ","), *timeout, picture}
	os.Exit(int(judge(calls, s, os.Stdout)))
}

func fail(reason any) {
	fmt.Fprintln(os.Stderr, "porcupine:", reason)
	os.Exit(int(badInput))
}

func judge(calls []call, s settings, report io.Writer) verdict {
	keys := operationsByKey(calls)
	isEnough := reportCoverage(keys, s.languages, report)
	parts := split(keys, partLen)
	for _, p := range parts {
		if v := p.check(s.timeout); v != accepted {
			problem := map[verdict]string{rejected: "is not linearizable", timedOut: "timed out"}[v]
			fmt.Fprintf(report, "%s %s\n", p.name, problem)
			if err := p.draw(s.timeout, s.picture); err != nil {
				fmt.Fprintln(report, "there is no picture:", err)
			} else {
				fmt.Fprintln(report, "the picture is in", s.picture)
			}
			return v
		}
	}
	if !isEnough {
		fmt.Fprintln(report, "the history has too few operations to prove anything")
		return tooFew
	}
	fmt.Fprintf(report, "linearizable: %d calls on %d keys, in %d parts\n", len(calls), len(keys), len(parts))
	return accepted
}
