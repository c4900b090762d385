package main

import (
	"errors"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestRewindCommand(t *testing.T) {
	t.Parallel()
	m := newMirror(t, 0).mirror
	good, bad := storagetest.Pickled("good"), storagetest.Pickled("bad")
	to := storagetest.Commit(t, m, map[storage.OID]string{0: good})
	from, err := storage.Update(t.Context(), m, storage.Meta{User: []byte("editor\x1b[2J")}, func(txn storage.Txn) error {
		return txn.Store(t.Context(), 0, to, []byte(bad))
	})
	if err != nil {
		t.Fatal(err)
	}
	url := serveAdmin(t, map[string]*raidstorage.Mirror{"main": m})
	for _, step := range []struct {
		args   string
		status int
		output string
		root   string // the root's value afterwards
	}{
		{"", 3, "-to is required", bad},
		{"-to soon -yes", 3, "expected a time", bad},
		{"-to 2999-01-01 -yes", 3, "in the future", bad},
		{"-to 2001-01-01 -yes", 3, "before the first transaction", bad},
		{"-to " + to.String(), 0, `1 by editor\x1b[2J` + "\n1 object to restore, with 0 blobs\nrewind: dry run", bad},
		{"-to " + to.String(), 0, " -to " + to.String() + " -yes\n", bad},
		{"-json -to " + to.String(), 0, `"rewind":{"to":"` + to.String(), bad},
		{"-yes -to " + to.String(), 0, " -to " + from.String() + " -yes\n", good},
		{"-yes -to " + to.String(), 0, "nothing was changed", good},
		{"-yes -to " + from.String(), 0, "rewind: rewound to " + from.String(), bad},
	} {
		status, out, errs := runContext(t.Context(), strings.Fields("rewind -admin "+url+" "+step.args)...)
		if status != step.status || !strings.Contains(out+errs, step.output) {
			t.Errorf("rewind %s: status %d, want %d and %q:\n%s%s", step.args, status, step.status, step.output, out, errs)
		}
		mirrorfixture.WantData(t, m, 0, step.root)
	}
}

func TestPackIgnoresTheBackupOnRequest(t *testing.T) {
	t.Parallel()
	w := mirrorfixture.NewWorld(t, 2)
	w.Config.PackLimit = func() (storage.TID, error) { return 0, errors.New("store unreachable") }
	m := w.Start()
	last := w.MustCommit(m, 0, storagetest.Pickled("root"))
	url := serveAdmin(t, map[string]*raidstorage.Mirror{"main": m})
	if status, out, errs := runContext(t.Context(), "pack", "-ignore-backup", "-admin", url); status != 0 || w.Record().PackHorizon != last {
		t.Errorf("status %d:\n%s%s", status, out, errs)
	}
}
