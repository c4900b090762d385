package config_test

import "testing"

// Clients keep the oids that they have prefetched when their server is replaced.
func TestAFileOutsideAMirrorSkipsPrefetchedOIDs(t *testing.T) {
	t.Parallel()
	c := load(t, "<zeo>\naddress 127.0.0.1:0\n</zeo>\n<filestorage 1>\npath "+t.TempDir()+"/Data.fs\n</filestorage>\n", nil)
	previous := open(t, c)
	commit(t, previous.Storages["1"], "stored")
	prefetched, err := previous.Storages["1"].NewOIDs(t.Context(), 100)
	if err != nil {
		t.Fatal(err)
	}
	if err := previous.Close(); err != nil {
		t.Fatal(err)
	}
	if oid := commit(t, open(t, c).Storages["1"], "new"); oid <= prefetched[99] {
		t.Errorf("the new object has oid %v, and clients hold oids up to %v", oid, prefetched[99])
	}
}
