package verify_test

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/internal/mirror/verify"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
)

// blobs returns a list with one blob in each transaction of a range.
func blobs(from, through storage.TID) (l *verify.BlobList) {
	for tid := from; tid <= through; tid++ {
		l = l.Append(compare.BlobID{OID: 1, TID: tid})
	}
	return l
}

func TestBlobList(t *testing.T) {
	t.Parallel()
	listed := blobs(1, 100).First
	for name, c := range map[string]struct{ got, want *verify.BlobList }{
		"truncated":                    {blobs(1, 150), &verify.BlobList{Count: 150, First: listed, Last: 150}},
		"union with nil":               {blobs(1, 0).Union(blobs(1, 2)).Union(nil), blobs(1, 2)},
		"overlapping union":            {blobs(3, 8).Union(blobs(1, 5)), blobs(1, 8)},
		"disjoint truncated union":     {blobs(151, 300).Union(blobs(1, 150)), blobs(1, 300)},
		"through the listed part":      {blobs(1, 150).Through(50), blobs(1, 50)},
		"through the truncated part":   {blobs(1, 150).Through(120), &verify.BlobList{Count: 150, First: listed, Last: 120}},
		"through an early transaction": {blobs(5, 8).Through(4), nil},
	} {
		if !c.got.Equal(c.want) {
			t.Errorf("%s (-want +got):\n%s", name, cmp.Diff(c.want, c.got))
		}
	}
	if blobs(1, 2).Equal(blobs(2, 3)) || blobs(1, 2).Equal(nil) {
		t.Error("different lists are equal")
	}
}
