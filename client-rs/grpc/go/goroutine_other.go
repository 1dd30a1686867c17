//go:build !((amd64 || arm64) && gc)

package leasehold

import "unsafe"

func runtimeRecord() unsafe.Pointer { return nil }
