package zeoserver

import (
	"github.com/zeoraid/raidstorage/internal/base/pool"
	"github.com/zeoraid/raidstorage/internal/base/txlink"
)

// recycle lets a later load reuse the data of a load, which the caller has finished with. A storage that may still
// refer to the data, such as a wrapper with a cache, keeps it.
func (c *conn) recycle(data []byte) {
	if s := c.store.storage; len(data) >= pool.MinRecord && txlink.Copies(txlink.Of(s), s) {
		c.srv.records.Put(data)
	}
}
