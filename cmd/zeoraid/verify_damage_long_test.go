//go:build long

package main

import (
	"errors"
	"os"
	"testing"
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
