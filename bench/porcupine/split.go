package main

import (
	"cmp"
	"fmt"
	"slices"
)

// partLen is the usual number of operations in a part. Porcupine's memory grows with its square.
const partLen = 500

// split returns parts that are all linearizable if and only if the whole history is.
func split(keys map[string][]operation, length int) []part {
	var parts []part
	for key, ops := range keys {
		var ofLock, ofResource []operation
		for _, op := range ops {
			if op.Kind == write || op.Kind == refusal {
				ofResource = append(ofResource, op)
			} else {
				ofLock = append(ofLock, op)
			}
		}
		parts = append(parts, part{"the resource of " + key, resourceModel, ofResource})
		for i, ops := range splitLock(ofLock, length) {
			name := fmt.Sprintf("the lock %s, part %04d,", key, i+1)
			parts = append(parts, part{name, lockModel, ops})
		}
	}
	slices.SortFunc(parts, func(a, b part) int { return cmp.Compare(a.name, b.name) })
	return parts
}

// splitLock cuts at moments when the state is certain: a grant has returned, and its hold cannot
// have ended. That grant is in both parts, so the second one reaches the same state.
func splitLock(ops []operation, length int) [][]operation {
	slices.SortFunc(ops, func(a, b operation) int { return cmp.Compare(a.End, b.End) })
	var parts [][]operation
	var current []operation
	for len(ops) > length {
		i := slices.IndexFunc(ops[length:], func(op operation) bool { return canCutAt(op, ops) })
		if i < 0 {
			break
		}
		cut := ops[length+i]
		var rest []operation
		for j, op := range ops {
			if j == length+i || isBefore(op, cut) {
				current = append(current, op)
			} else {
				rest = append(rest, op)
			}
		}
		parts = append(parts, current)
		current, ops = []operation{cut}, rest
	}
	return append(parts, append(current, ops...))
}

func canCutAt(cut operation, ops []operation) bool {
	return cut.Kind == grant && !slices.ContainsFunc(ops, func(op operation) bool {
		mayEndHold := (op.Kind == release || op.Kind == expiry) && op.Token == cut.Token
		// A read of a free key has no token that could assign it to a side.
		isOnEitherSide := op.Token == 0 && op.End >= cut.End
		return op.Start <= cut.End && (mayEndHold || isOnEitherSide)
	})
}

// isBefore goes by time, and for an operation that is under way at the cut, by its token.
func isBefore(op, cut operation) bool {
	return op.End < cut.End || op.Start <= cut.End && op.Token < cut.Token
}
