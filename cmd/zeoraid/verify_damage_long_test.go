//go:build long

package main

import (
	"bytes"
	"errors"
	"os"
	"testing"

	"github.com/zeoraid/raidstorage/storagetest"
)

func TestHintsForAnUnreadableLog(t *testing.T) {
	t.Parallel()
	const recordLength = -4
	s := newRottingSite(t)
	moveAway := func() {
		if err := errors.Join(os.Remove(s.b), os.RemoveAll(s.b+".index")); err != nil {
			t.Fatal(err)
		}
	}
	s.flip(s.b, recordLength)
	s.expect(exitFindings, "disk of b, move its data file", "verify", "-repair")
	moveAway()
	s.expect(exitClean, "in sync", "recover", "-wait", "b")

	s.expect(exitClean, "disabled", "disable", "b")
	moveAway()
	s.flip(s.a, recordLength)
	s.expect(exitFindings, "the source a is damaged: stop the server, copy the readable data", "recover", "-wait", "b")
}

func TestDamageIsAcceptedOnlyWithAllBackends(t *testing.T) {
	t.Parallel()
	s := newRottingSite(t)
	text := bytes.Index([]byte(storagetest.Pickled("balance")), []byte("balance"))
	s.flip(s.a, text)
	s.flip(s.b, text)
	dir := t.TempDir()
	expectOutput(t, exitRecovering, "has damaged transactions", "copy", "-blob-dir", dir+"/blobs", s.zeo, dir+"/copy.fs")

	s.expect(exitClean, "disabled", "disable", "b")
	s.expect(exitFindings, "recover the backends that are not in sync", "verify", "-accept-damage")
	s.expect(exitClean, "in sync", "recover", "-wait", "b")
	s.expect(exitFindings, "no intact copy was found", "verify", "-repair")
	s.expect(exitClean, "accepted as it is\n", "verify", "-accept-damage")
	s.expect(exitClean, "identical", "verify")
}
