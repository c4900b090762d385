package zeoclient

import (
	"bytes"
	"fmt"

	"github.com/zeoraid/raidstorage/storage"
)

// logOf fills a server with the given numbers of transactions and records.
func logOf(f *fake, transactions, records, size int) {
	for n := range transactions {
		txn := fakeTxn{tid: storage.TID(10 * (n + 1))}
		for i := range records {
			data := append(fmt.Appendf(nil, "%d/%d ", n, i), bytes.Repeat([]byte("x"), size)...)
			txn.records = append(txn.records, fakeRecord{storage.OID(i), data})
		}
		f.log = append(f.log, txn)
	}
}
