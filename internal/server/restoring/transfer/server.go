package transfer

import (
	"context"
	"fmt"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/storage"
)

// matchDest decides how to connect to an existing destination, which ends at last. A new database gets the
// Python version of the source.
func (c *copier) matchDest(ctx context.Context, dest storage.Storage, last, through storage.TID) error {
	c.Dest.Replica = c.Follow || last != 0 // otherwise no reader has cached anything
	if last != 0 && c.Dest.Kind == location.File && storage.HoldsPython2(c.source) && !storage.HoldsPython2(dest) {
		c.warnOnce(fmt.Sprintf("%v is a Python 2 database, but %v is marked as Python 3; a new copy gets the right marker", c.Source, c.Dest))
	}
	if through == 0 || c.Dest.Kind != location.Server || last != 0 && !storage.HoldsPython2(dest) {
		return nil
	}
	python2, err := c.sourceHoldsPython2(ctx, through)
	if last != 0 {
		c.Dest.Python3 = !python2 && c.destAdmitsPython3(ctx)
		return err
	}
	if err == nil && !python2 && storage.HoldsPython2(dest) {
		return location.Refuse("copy to a file, to zeoraid, or to a server on Python 3",
			"%v runs on Python 2, but %v is not marked as a Python 2 database", c.Dest, c.Source)
	}
	c.Dest.Python2 = python2
	return err
}

func (c *copier) sourceHoldsPython2(ctx context.Context, through storage.TID) (bool, error) {
	if holder, ok := c.source.(storage.Python2Holder); ok {
		return holder.Python2(), nil
	}
	for first, err := range c.source.Iterate(loadhint.IgnoreBlobs(ctx), 0, through) {
		return err == nil && first.Python2, err
	}
	return false, nil
}

// destAdmitsPython3 reports whether the server of a Python 2 database has allow-python2-data.
func (c *copier) destAdmitsPython3(ctx context.Context) bool {
	probe := c.Dest
	probe.Python2, probe.Python3 = false, true
	dest, err := probe.Open(ctx, false)
	if err != nil {
		return false
	}
	defer dest.Close()
	return !storage.HoldsPython2(dest)
}

// checkPython refuses a Python 3 transaction for a Python 2 server. The source can be converted at any time.
func (c *copier) checkPython(txn *storage.Transaction) error {
	if c.Dest.Kind == location.Server && !txn.Python2 && storage.HoldsPython2(c.dest) {
		return location.Refuse(newDestHint, "%v is a Python 2 database, but %v is marked as Python 3", c.Dest, c.Source)
	}
	return nil
}
