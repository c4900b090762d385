// Package testutil holds the helpers that the tests of several packages share: Must, the check for leaked
// goroutines, certificates, a locked buffer, polling, temporary directories, Python, the shell and a TCP proxy.
// Only tests import it, and it imports no other package of this module, so that any package's tests can use it.
package testutil
