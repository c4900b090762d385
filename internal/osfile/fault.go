package osfile

import "runtime/debug"

// GuardFaults runs f, which accesses a mapping in the calling goroutine. It returns false if an access
// faulted, because of a disk error or a truncation.
func GuardFaults(f func()) (ok bool) {
	before := debug.SetPanicOnFault(true)
	defer func() {
		debug.SetPanicOnFault(before)
		if fault := recover(); fault != nil {
			if _, isFault := fault.(interface{ Addr() uintptr }); !isFault {
				panic(fault) // not a memory fault
			}
		}
	}()
	f()
	return true
}
