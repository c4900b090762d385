package zeoserver

import (
	"fmt"

	"github.com/zeoraid/raidstorage/internal/inspect/txnsearch"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// searchStart implements [zeowire.SearchStart].
func (c *conn) searchStart(k call, args *arguments) error {
	from := args.tidOr(0, 0)
	through := args.tidOr(1, storage.MaxTID)
	user := args.bytes(2)
	grep := args.bytes(3)
	if args.err != nil {
		return args.err
	}
	if n := len(user) + len(grep); n > zeowire.MaxSearchText {
		return zeowire.ValueError(fmt.Sprintf("search text of %d bytes is too long: at most %d are allowed", n, zeowire.MaxSearchText))
	}
	i := &iterator{from: from, through: through, search: &txnsearch.Filter{User: string(user), Grep: string(grep)}}
	return c.useIterators(k, func() {
		id, err := c.iterators.add(i)
		k.finish(zeowire.Int(id), err)
	})
}

// nextBatch advances a search that has been resumed.
func (c *conn) nextBatch(id int64, it *iterator) (zeowire.Value, error) {
	b, err, ok := it.pullBatch()
	if err != nil || !ok {
		c.iterators.drop(id)
		return zeowire.None(), err
	}
	it.last, it.started = b.Through, true
	entries := make([]zeowire.Value, len(b.Entries))
	for i, e := range b.Entries {
		entries[i] = zeowire.Tuple(zeowire.TID(e.TID), zeowire.Bytes([]byte(e.User)), zeowire.Bytes([]byte(e.Description)),
			zeowire.Bool(e.Packed), zeowire.Int(int64(e.Records)))
	}
	return zeowire.Tuple(zeowire.TID(b.Through), zeowire.List(entries...)), nil
}
