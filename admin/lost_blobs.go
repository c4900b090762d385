package admin

import "github.com/zeoraid/raidstorage"

// LostBlobs is the JSON form of [raidstorage.LostBlobs]. It describes blobs whose records exist but
// whose files are missing on every backend.
type LostBlobs struct {
	Count int64      `json:"count"`
	First []LostBlob `json:"first"`
	Text  string     `json:"text"` // a one-line, human-readable summary
}

// LostBlob identifies one lost blob.
type LostBlob struct {
	OID OID `json:"oid"`
	TID TID `json:"tid"`
}

func lostBlobsOf(l *raidstorage.LostBlobs) *LostBlobs {
	if l == nil {
		return nil
	}
	all := &LostBlobs{Count: l.Count, First: []LostBlob{}, Text: l.String()}
	for _, b := range l.First {
		all.First = append(all.First, LostBlob{OID(b.OID), TID(b.TID)})
	}
	return all
}
