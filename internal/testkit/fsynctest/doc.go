// Package fsynctest shows which changes of a directory tree a power cut would undo. It intercepts the system
// calls, so the tested code needs no hooks. It works only on Linux 5.7 or later.
//
// The model is that of POSIX: the fsync of a file makes its contents durable, and that of a directory its names.
// A change is "write PATH", "create PATH" or "remove PATH", with a path below the watched directory. A rename removes
// one name, and creates or replaces another. In a pattern, * stands for any text.
package fsynctest
