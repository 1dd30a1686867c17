package main

import (
	"cmp"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

// A part is a piece of the history that Porcupine can check by itself.
type part struct {
	name  string
	model porcupine.Model
	ops   []operation
}

func (p part) check(timeout time.Duration) verdict {
	switch porcupine.CheckOperationsTimeout(p.model, p.history(), timeout) {
	case porcupine.Ok:
		return accepted
	case porcupine.Illegal:
		return rejected
	}
	return timedOut
}

// draw searches again, and writes a page that shows how far the search got.
func (p part) draw(timeout time.Duration, path string) error {
	_, info := porcupine.CheckOperationsVerbose(p.model, p.history(), timeout)
	return porcupine.VisualizePath(p.model, info, path)
}

// history puts each operation into the first row of the picture that has room for it.
func (p part) history() []porcupine.Operation {
	slices.SortFunc(p.ops, func(a, b operation) int { return cmp.Compare(a.Start, b.Start) })
	var history []porcupine.Operation
	var rowEnds []int64
	for _, op := range p.ops {
		row := slices.IndexFunc(rowEnds, func(end int64) bool { return end < op.Start })
		if row < 0 {
			row, rowEnds = len(rowEnds), append(rowEnds, 0)
		}
		rowEnds[row] = op.End
		history = append(history, porcupine.Operation{ClientId: row, Input: op, Call: op.Start, Return: op.End})
	}
	return history
}
