package leasehold

import (
	"math/bits"
	"syscall"
	"time"
)

var getTickCount64 = syscall.NewLazyDLL("kernel32.dll").NewProc("GetTickCount64")

// uptime includes sleep and hibernation.
func uptime() time.Duration {
	low, high, _ := getTickCount64.Call()
	milliseconds := uint64(low)
	if bits.UintSize == 32 {
		milliseconds |= uint64(high) << 32
	}
	return time.Duration(milliseconds) * time.Millisecond
}
