package main

import (
	"bytes"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestRecordThatIsDamagedEverywhereIsAnErrorUntilAccepted(t *testing.T) {
	t.Parallel()
	s := newRottingSite(t)
	s.expect(exitClean, "identical", "verify") // records the sums
	for _, path := range []string{s.a, s.b} {
		s.flip(path, bytes.Index([]byte(storagetest.Pickled("balance")), []byte("balance")))
	}
	s.expect(exitFindings, "no intact copy was found", "verify", "-repair")
	c := client(t, s.zeo)
	if rev, err := storage.Load(t.Context(), c, 1); err == nil || !strings.Contains(err.Error(), "verify -accept-damage") {
		t.Errorf("the client gets %q, %v", rev.Data, err)
	}
	runExpecting(t, exitRecovering, "some transactions are damaged", "copy", s.zeo, t.TempDir()+"/Data.fs")

	s.expect(exitClean, "accepted as it is", "verify", "-accept-damage")
	if rev, err := storage.Load(t.Context(), c, 1); !bytes.Contains(rev.Data, []byte("calance")) {
		t.Errorf("after the acceptance, the client gets %q, %v", rev.Data, err)
	}
}
