//go:build !linux

package leaseholdtest

import "os/exec"

// dieWithThread only lets the package compile, because leaseholdd needs Linux.
func dieWithThread(*exec.Cmd) {}
