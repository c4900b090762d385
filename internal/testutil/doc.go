// Package testutil holds the helpers that the tests of several packages share: certificates, a
// locked buffer, polling, the Python interpreter and a TCP proxy. Only tests import it, and it
// imports no other package of this module, so that the tests of any package can use it.
package testutil
