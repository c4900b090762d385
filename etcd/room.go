package etcd

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/zeoraid/raidstorage/internal/plaintext"
)

// defaultQuota is how much etcd holds if nobody says anything else. Before 3.6 it does not tell its quota.
const defaultQuota = 2 << 30

// spaceWarning reports that etcd is running out of space, or returns "". Etcd keeps every earlier value of a key
// until it is compacted, and a full etcd cannot elect a leader. Compaction is left to the operator, because other
// applications may need the earlier values.
func (m memberStatus) spaceWarning() string {
	if strings.Contains(strings.Join(m.Errors, " "), "NOSPACE") {
		return "etcd is full and rejects writes, so failover is not possible; compact it, defragment it, and disarm its alarm"
	}
	quota := cmp.Or(m.Quota, defaultQuota)
	if m.Used <= quota/2 || m.Used > quota { // it has another quota than the default
		return ""
	}
	return fmt.Sprintf("etcd has used more than half of its %s quota, and failover is not possible once it is full; compact it, and start it with --auto-compaction-retention=1h",
		plaintext.Size(int64(quota)))
}
