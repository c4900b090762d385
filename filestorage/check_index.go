package filestorage

import (
	"errors"
	"fmt"
	"os"

	"github.com/zeoraid/raidstorage/internal/oidindex"
	"github.com/zeoraid/raidstorage/storage"
)

// readIndexFile reads the index file of the storage at path: no index if there is
// none.
func readIndexFile(path string) (x *oidindex.Index, end int64, err error) {
	f, err := os.Open(path + indexSuffix)
	if isMissing(err) {
		return nil, 0, nil
	}
	if err != nil {
		return nil, 0, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	info, err := f.Stat()
	if err != nil {
		return nil, 0, err
	}
	return oidindex.Read(f, info.Size(), tidOrderLen)
}

// maxIndexFindings bounds how many objects are named that the index file has
// elsewhere: if it is that of another file, these may be all.
const maxIndexFindings = 100

// compareIndex compares the index file with the index of all before pos, where a
// transaction begins. It does so once, at the first pos that the file covers.
func (c *checker) compareIndex(pos int64) {
	if c.saved == nil || c.compared {
		return
	}
	c.compared = true
	found := func(oid storage.OID, at int64, text string) {
		c.found(Finding{Kind: kindIndex, Offset: at, OID: oid, Object: true, Text: text})
	}
	if pos != c.savedEnd {
		c.found(Finding{Kind: kindIndex, Offset: c.savedEnd, Text: fmt.Sprintf("the index file ends at offset %d, which is not a transaction boundary", c.savedEnd)})
		if pos < c.savedEnd {
			c.saved = nil
			return // it is that of a longer file
		}
	}
	n := 0
	c.saved.Sort()
	for e := range c.saved.From(0) {
		if at := c.index.Get(e.OID); at != e.Pos {
			if n++; n <= maxIndexFindings {
				found(e.OID, at, fmt.Sprintf("the index file has the object at offset %d, but its current record is at offset %d", e.Pos, at))
			}
		}
	}
	c.index.Sort()
	for e := range c.index.From(0) {
		if c.saved.Get(e.OID) == 0 {
			if n++; n <= maxIndexFindings {
				found(e.OID, e.Pos, "the object is missing from the index file")
			}
		}
	}
	if n > maxIndexFindings {
		c.found(Finding{Kind: kindIndex, Offset: -1, Text: fmt.Sprintf("the index file is wrong for %d more objects", n-maxIndexFindings)})
	}
	c.saved = nil // its memory can go
}
