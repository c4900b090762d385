//go:build interop

package zeoclient_test

import (
	"bytes"
	"testing"

	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// TestMetadataOfOtherTypesReachesAPythonServer: what a file takes a server must take, too,
// else they contradict each other as members of a mirror. And it must be able to give them back, or its
// log could not be read any more.
func TestMetadataOfOtherTypesReachesAPythonServer(t *testing.T) {
	t.Parallel()
	for _, encoding := range []string{"msgpack false", "msgpack true"} {
		server := startRunzeo(t, shortDir(t), 1, encoding)
		s := open(t, server.options(t))
		for what, pickled := range map[string]string{
			"set":     "\x80\x03}X\x01\x00\x00\x00scbuiltins\nset\n]K\x01a\x85Rs.",
			"date":    "\x80\x03}X\x01\x00\x00\x00dcdatetime\ndate\nC\x04\x07\xea\x01\x02\x85Rs.",
			"Ordered": "\x80\x03}X\x01\x00\x00\x00occollections\nOrderedDict\n)Rs.",
			"nowhere": "\x80\x03}X\x01\x00\x00\x00ncnowhere\nNothing\n)Rs.",
		} {
			txn, err := s.Begin(t.Context(), storage.Meta{Extension: []byte(pickled)})
			if err != nil {
				t.Fatal(err)
			}
			if err := txn.Store(t.Context(), 1, serialOf(t, s, 1), []byte(storagetest.Pickled(what))); err != nil {
				t.Fatal(err)
			}
			if _, err = txn.Vote(t.Context()); err != nil {
				t.Errorf("%s, %s: the vote says %v", encoding, what, err)
				continue
			}
			tid, err := txn.Finish(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			for txn, err := range s.Iterate(t.Context(), tid, tid) {
				if err != nil {
					t.Errorf("%s, %s: %v", encoding, what, err)
					break
				}
				if !bytes.Contains(txn.Extension, []byte(what)) {
					t.Errorf("%s, %s: the extension came back as %q", encoding, what, txn.Extension)
				}
			}
		}
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	}
}

// serialOf returns the current serial of an object, 0 if there is none.
func serialOf(t testing.TB, s storage.Storage, oid storage.OID) storage.TID {
	t.Helper()
	rev, err := s.LoadBefore(t.Context(), oid, storage.MaxTID)
	if err != nil && storage.Classify(err) != storage.ClassAnswer {
		t.Fatal(err)
	}
	return rev.Serial
}
