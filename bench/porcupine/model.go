package main

import (
	"fmt"

	"github.com/anishathalye/porcupine"
)

// A lock is the state of one key in the cluster.
type lock struct {
	holder uint64 // 0 if the key is free
	last   uint64 // the highest token so far
	// Only reads have seen this holder. Nothing says when its hold ends, so it may at any time.
	isUnrecorded bool
}

func (l lock) step(op operation) (bool, lock) {
	mayBeFree := l.holder == 0 || l.isUnrecorded
	switch {
	case op.Kind == release || op.Kind == expiry:
		return op.Token == l.holder, lock{last: l.last}
	case op.Kind == read && op.Token == l.holder:
		return true, l
	case op.Kind == read && op.Token == 0:
		return mayBeFree, lock{last: l.last}
	case op.Kind == grant || op.isUnrecorded:
		return mayBeFree && op.Token > l.last, lock{op.Token, op.Token, op.isUnrecorded}
	}
	return false, l
}

func (l lock) String() string {
	if l.holder == 0 {
		return fmt.Sprintf("free after %d", l.last)
	}
	return fmt.Sprintf("held by %d", l.holder)
}

// A resource is what a lock protects. It accepts a write unless it has accepted a higher token.
type resource struct {
	highest uint64
}

func (r resource) step(op operation) (bool, resource) {
	if op.Token < r.highest {
		return op.Kind == refusal || op.End == never, r
	}
	return op.Kind == write, resource{op.Token}
}

func (r resource) String() string {
	return fmt.Sprintf("highest token %d", r.highest)
}

var lockModel, resourceModel = modelOf(lock.step), modelOf(resource.step)

// modelOf returns a model that begins with the zero state. An operation includes its result.
func modelOf[State comparable](step func(State, operation) (bool, State)) porcupine.Model {
	return porcupine.Model{
		Init: func() any { return *new(State) },
		Step: func(state, op, _ any) (bool, any) { return step(state.(State), op.(operation)) },
		DescribeOperation: func(op, _ any) string {
			c := op.(operation)
			return fmt.Sprintf("%s: %s %d", c.Language, c.Kind, c.Token)
		},
	}
}
