package archive

import "testing"

func listedBlob(suffix byte, size, flags uint64) storedBlob {
	return storedBlob{blobName{suffix: [8]byte{suffix}}, size<<blobFlagBits | flags}
}

func TestWriterReusesOnlyIntactBlobsThatCannotExpire(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		blob storedBlob
		want bool
	}{
		"named":         {listedBlob(1, 8, blobNamed), true},
		"recent":        {listedBlob(1, 8, blobRecent), true},
		"old and spare": {listedBlob(1, 8, 0), false},
		"truncated":     {listedBlob(1, 7, blobNamed), false},
		"corrupt":       {listedBlob(1, 8, blobNamed|blobCorrupt), false},
	} {
		r := reusable{listed: &blobListing{{row.blob}}}
		if _, got := r.find(blobHash{}, 8); got != row.want {
			t.Errorf("%s: the blob is reused: %t", name, got)
		}
	}
}

func TestBaseReusesASpareBlobOnlyIfADamagedPartProtectsIt(t *testing.T) {
	t.Parallel()
	one, two := &blobListing{{listedBlob(1, 8, 0)}}, &blobListing{{listedBlob(1, 8, 0), listedBlob(2, 8, 0)}}
	for name, row := range map[string]struct {
		index *Blobs
		want  bool
	}{
		"damaged part":              {&Blobs{stored: one, partial: true}, true},
		"intact base":               {&Blobs{stored: one}, false},
		"a duplicate may be doomed": {&Blobs{stored: two, partial: true}, false},
	} {
		if _, got := row.index.findUnnamed(blobHash{}, 8); got != row.want {
			t.Errorf("%s: the blob is reused: %t", name, got)
		}
	}
}

func TestOnlyTrustedOtherContentsReplaceAMarkedBlob(t *testing.T) {
	t.Parallel()
	same, other := &storedBlob{}, &storedBlob{name: blobName{hash: blobHash{1}}}
	marked := revision{blob: same, damaged: true}
	for name, row := range map[string]struct {
		known, earlier revision
		want           bool
	}{
		"trusted":          {marked, revision{blob: other}, true},
		"unconfirmed":      {marked, revision{blob: other, unconfirmed: true}, false},
		"of foreign files": {marked, revision{blob: other, provenance: provenance{inDoubt: true}}, false},
		"same contents":    {marked, revision{blob: same}, false},
		"lost":             {marked, revision{}, false},
		"not marked":       {revision{blob: same}, revision{blob: other}, false},
	} {
		if got := row.earlier.improves(&row.known); got != row.want {
			t.Errorf("%s: the earlier version replaces the blob: %t", name, got)
		}
	}
}
