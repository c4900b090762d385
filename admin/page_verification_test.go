package admin_test

import (
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestPageShowsWhetherAVerificationHasComparedTheBlobs(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	storagetest.Commit(t, r.mirror, map[raidstorage.OID]string{0: storagetest.Pickled("root")})
	for _, blobs := range []bool{false, true} {
		r.do(admin.OpVerify, admin.Request{Blobs: blobs})
		_, page := r.ask("GET", "/", "")
		if says := strings.Contains(page, "passed; blobs were not compared"); says == blobs {
			t.Errorf("blobs compared: %v, but the page is:\n%s", blobs, page)
		}
	}
}
