package heal

import (
	"encoding/json"

	"github.com/zeoraid/raidstorage/storage"
)

// CutBlob describes a copy of a blob that a comparison has proved to be only the beginning of another (rule V14).
type CutBlob struct {
	OID         storage.OID
	TID         storage.TID
	Part, Whole storage.BlobSum
}

// Sums returns the argument of sumkeeper.Keeper.InheritBlobSums with which the cut copy gets the damage mark. Hosts
// before version 0.10 ignore it.
func (c CutBlob) Sums() string {
	b, _ := json.Marshal(struct{ Cut CutBlob }{c}) // only numbers
	return string(b)
}
