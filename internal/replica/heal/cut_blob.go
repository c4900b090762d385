package heal

import "github.com/zeoraid/raidstorage/storage"

// CutBlob describes a copy of a blob that a comparison has proved to be only the beginning of another (rule V14).
type CutBlob struct {
	OID         storage.OID
	TID         storage.TID
	Part, Whole storage.BlobSum
}
