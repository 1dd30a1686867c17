package main

import (
	"encoding/json"
	"fmt"
	"io"
	"math"
	"slices"
)

type kind string

const (
	grant   kind = "grant"
	promise kind = "promise" // the library calls a hold valid until End
	release kind = "release"
	expiry  kind = "expiry" // never recorded: see operationsByKey
	read    kind = "read"
	write   kind = "write"
	refusal kind = "refusal" // a write that the resource refused
)

// never is the end of a call whose outcome is unknown: it may take effect at any later time.
const never = math.MaxInt64

// A call is one line of a history. All times are nanoseconds of one clock.
type call struct {
	Kind     kind
	Language string
	Key      string
	Token    uint64 // 0 for a read that found the key free
	Start    int64
	End      int64 // null if the outcome is unknown
}

func readCalls(input io.Reader) ([]call, error) {
	decoder := json.NewDecoder(input)
	decoder.DisallowUnknownFields()
	var calls []call
	for {
		c := call{End: never}
		err := decoder.Decode(&c)
		if err == io.EOF {
			return calls, nil
		}
		if err == nil {
			err = c.validate()
		}
		if err != nil {
			return nil, fmt.Errorf("call %d: %w", len(calls)+1, err)
		}
		calls = append(calls, c)
	}
}

func (c call) validate() error {
	switch {
	case !slices.Contains([]kind{grant, promise, release, read, write, refusal}, c.Kind):
		return fmt.Errorf("unknown kind %q", c.Kind)
	case c.Token == 0 && c.Kind != read:
		return fmt.Errorf("the %s has no token", c.Kind)
	case c.End == never && c.Kind != release && c.Kind != write:
		return fmt.Errorf("the %s has no end", c.Kind)
	case c.End < c.Start:
		return fmt.Errorf("the %s ends before it starts", c.Kind)
	}
	return nil
}

// An operation takes effect at one moment between its start and its end.
type operation struct {
	call
	// isUnrecorded marks a read of a hold whose grant the history lacks, because the reply was lost
	// or went to another client.
	isUnrecorded bool
}

// operationsByKey gives each hold one operation that ends it: its release, or an expiry if the
// promised validity ran out first. An expiry cannot start sooner, or every double grant would pass.
func operationsByKey(calls []call) map[string][]operation {
	type hold struct {
		key   string
		token uint64
	}
	granted, promised, releases := map[hold]bool{}, map[hold]int64{}, map[hold]call{}
	for _, c := range calls {
		switch h := (hold{c.Key, c.Token}); c.Kind {
		case grant:
			granted[h] = true
		case promise:
			promised[h] = max(promised[h], c.End)
		case release:
			releases[h] = c
		}
	}

	keys := map[string][]operation{}
	for _, c := range calls {
		switch h := (hold{c.Key, c.Token}); c.Kind {
		case grant:
			end := endOf(c, promised[h], releases[h])
			keys[c.Key] = append(keys[c.Key], operation{call: c}, operation{call: end})
		case read:
			keys[c.Key] = append(keys[c.Key], operation{c, c.Token != 0 && !granted[h]})
		case write, refusal:
			keys[c.Key] = append(keys[c.Key], operation{call: c})
		}
	}
	return keys
}

// endOf returns the end of a hold. Its other arguments are zero if there was no such call.
func endOf(granted call, promisedUntil int64, released call) call {
	end := granted
	end.Kind, end.Start, end.End = expiry, max(granted.Start, promisedUntil), never
	switch {
	case released.Kind != release:
	case released.Start <= end.Start:
		return released
	default:
		end.End = released.End
	}
	return end
}
