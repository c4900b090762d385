//go:build long

package main

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// Monitoring relies on the exit status for each condition.
func TestExitStatusOfConditions(t *testing.T) {
	t.Parallel()
	optimal := newMirror(t, 0)
	degraded := newMirror(t, 0)
	if err := degraded.mirror.Disable(t.Context(), "a", "gone | not back"); err != nil {
		t.Fatal(err)
	}
	failed := newMirror(t, 2)
	failed.opens(func(*storagetest.FaultyStorage) error { return errors.New("connection refused") })
	failed.backend("b").CutOff()
	txn, err := failed.mirror.Begin(t.Context(), raidstorage.Meta{})
	if err == nil {
		_, err = txn.Vote(t.Context())
	}
	if err == nil {
		t.Fatal("a vote succeeded with one of two backends")
	}
	recovering := newMirror(t, 0)
	recovering.startRecovery()

	mirrors := map[string]*raidstorage.Mirror{"ok": optimal.mirror, "bad": degraded.mirror, "worse": failed.mirror, "soon": recovering.mirror}
	all := serveAdmin(t, mirrors)
	none := serveAdmin(t, nil)
	for _, c := range []struct {
		url, mirror string
		want        int
		word        string
	}{
		{all, "ok", 0, "optimal"}, {all, "soon", 1, "recovering"}, {all, "bad", 2, "degraded"}, {all, "worse", 2, "failed"},
		{all, "", 2, "failed"}, {all, "other", 3, "unknown"}, {none, "", 3, "unknown"}, {none, "ok", 3, "unknown"},
		{"http://127.0.0.1:" + closingPort(t), "", 3, "unknown"}, {"127.0.0.1", "", 3, "unknown"},
	} {
		for _, command := range []string{"status", "details"} {
			args := []string{command, "-admin", c.url}
			if c.mirror != "" {
				args = append(args, "-mirror", c.mirror)
			}
			status, out, errs := runContext(t.Context(), args...)
			if status != c.want || !strings.Contains(out, c.word) || (status == 3) != (errs != "") {
				t.Errorf("%s of %q: status %d, want %d\n%s%s", command, c.mirror, status, c.want, out, errs)
			}
			if command == "status" && (!strings.HasPrefix(out, c.word+": ") || strings.Count(out, "\n") != 1 || strings.Count(out, "|") > 1) {
				t.Errorf("status of %q is not one line for monitoring: %q", c.mirror, out)
			}
			if status, out, errs := runContext(t.Context(), append(args, "-json")...); status != c.want || errs != "" || !json.Valid([]byte(out)) {
				t.Errorf("%s -json of %q: status %d, want %d\n%s%s", command, c.mirror, status, c.want, out, errs)
			}
		}
	}
}
