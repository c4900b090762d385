package zeoserver

import (
	"fmt"
	"math"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	// unaccountedEntries is the length up to which a history or an undo log is not charged to the budget.
	unaccountedEntries = 1 << 16
	// entryBytes estimates the memory of an entry without its texts, from the storage to the encoded reply.
	entryBytes = 1 << 10
)

// listWithin returns list(limit), or an error if that does not fit into the budget. Clients ask for
// sys.maxsize entries to get all, so it asks for more until the list ends. The caller must release s
// once the reply is encoded.
func (m *memoryBudget) listWithin(s *memoryShare, limit int64, list func(limit int) ([]storage.TxnInfo, error)) ([]storage.TxnInfo, error) {
	limit = min(max(limit, 0), math.MaxInt32)
	for ask := min(limit, unaccountedEntries+1); ; {
		infos, err := list(int(ask))
		if err != nil || int64(len(infos)) < ask || ask == limit {
			return infos, err
		}
		m.shrink(s, 0)
		each := listBytes(infos) / ask
		// A quarter of the free memory is left, because other clients suffer once it is exhausted.
		next := min(limit, 4*ask, (m.limit-m.used.Load())/4*3/each)
		if next <= ask || !m.tryCharge(next*each) {
			return nil, zeowire.ValueError(fmt.Sprintf("a list of more than %d transactions exceeds the server's client-memory; request fewer, or raise that limit", ask-1))
		}
		s.held, ask = next*each, next
	}
}

// listBytes estimates the memory for a reply. An extension grows when it is decoded.
func listBytes(infos []storage.TxnInfo) (n int64) {
	for _, i := range infos {
		n += int64(entryBytes + 2*(len(i.User)+len(i.Description)) + 8*len(i.Extension))
	}
	return n
}
