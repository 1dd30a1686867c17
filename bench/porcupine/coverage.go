package main

import (
	"fmt"
	"io"
)

// needs lists how many operations of each kind every language must have.
var needs = []struct {
	kind  kind
	count int
}{{grant, 50}, {release, 50}, {read, 10}, {write, 10}, {expiry, 1}, {refusal, 1}}

// reportCoverage prints the number of operations, and returns whether there are enough.
func reportCoverage(keys map[string][]operation, languages []string, report io.Writer) bool {
	isEnough := true
	for _, language := range languages {
		counts := count(keys, language)
		fmt.Fprintf(report, "%s:", language)
		for _, need := range needs {
			fmt.Fprintf(report, " %s=%d", need.kind, counts[need.kind])
			if counts[need.kind] < need.count {
				isEnough = false
				fmt.Fprintf(report, " (needs %d)", need.count)
			}
		}
		fmt.Fprintln(report)
	}
	return isEnough
}

// count leaves out unknown outcomes, and expiries after which nobody was granted the key.
func count(keys map[string][]operation, language string) map[kind]int {
	counts := map[kind]int{}
	for _, ops := range keys {
		var lastToken uint64
		for _, op := range ops {
			if op.Kind == grant {
				lastToken = max(lastToken, op.Token)
			}
		}
		for _, op := range ops {
			hasHappened := op.End != never || op.Kind == expiry && op.Token < lastToken
			if op.Language == language && hasHappened {
				counts[op.Kind]++
			}
		}
	}
	return counts
}
