//go:build long || interop

package compat

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storagetest"
)

// markedValues is a record whose attributes need markers in JSON: a tuple, a set, bytes, a dict with an integer key,
// a datetime and an instance.
const markedValues = "\x80\x03cx\nY\n.\x80\x03}(" +
	"Vtuple\nK\x01K\x02\x86" +
	"Vset\ncbuiltins\nset\n]K\x01a\x85R" +
	"Vbytes\nC\x02\xff\x00" +
	"Vdict\n}K\x01Ns" +
	"Vtime\ncdatetime\ndatetime\nC\x0a\x07\xe4\x01\x02\x03\x04\x05\x00\x00\x00\x85R" +
	"Vinstance\ncx\nZ\n)\x81}Va\nK\x01sb" +
	"u."

// TestShow checks the exit statuses of zeoraid show, and the members of each kind of line that it prints.
func TestShow(t *testing.T) {
	t.Parallel()
	ctx, dir := t.Context(), t.TempDir()
	s := openFile(t, dir)
	const first, second, third raidstorage.TID = 0x03d0000000000000, 0x03d0000100000000, 0x03d0000200000000
	commit := func(tid, serial raidstorage.TID, records ...string) {
		txn, err := s.Begin(ctx, raidstorage.Meta{TID: tid, User: []byte("jim"), Description: []byte("an edit")})
		testutil.Must(t, err)
		for oid, data := range records {
			if data != "" {
				testutil.Must(t, txn.Store(ctx, raidstorage.OID(oid), serial, []byte(data)))
			}
		}
		_, err = txn.Vote(ctx)
		testutil.Must(t, err)
		_, err = txn.Finish(ctx)
		testutil.Must(t, err)
	}
	const bucket = "\x80\x03cBTrees.OOBTree\nOOBucket\n.\x80\x03Vkey\nK\x01\x86\x85."
	commit(first, 0, storagetest.Pickled("old", 1, 2), markedValues, bucket)
	commit(second, first, storagetest.Pickled("new", 1, 2))
	commit(third, 0, "", "", "", "not a pickle")
	testutil.Must(t, s.Close())

	var now []string
	for args, status := range map[string]int{
		"": 0, "0x1": 0, "0x2": 0, "a/tuple/1": 0, "text -before " + second.String(): 0, "text -history": 0, "0x0 -history": 0,
		"-changes " + second.String(): 0, "-all -mentions x -before " + third.String(): 0, "0x3": 2, "0x4": 3, "-all -history": 3,
	} {
		out, _ := runIn(t, dir, status, append([]string{"show", "Data.fs"}, strings.Fields(args)...)...)
		for i, line := range strings.FieldsFunc(out, func(r rune) bool { return r == '\n' }) {
			var members any
			testutil.Must(t, json.Unmarshal([]byte(line), &members))
			for _, field := range jsonFields("", members) {
				field = regexp.MustCompile(`^error = .*`).ReplaceAllString(field, "error = TEXT")
				now = append(now, fmt.Sprintf("%s: line %d: %s", strings.TrimSpace("show "+args), i+1, field))
			}
		}
	}
	keep(t, "show", now)
}
