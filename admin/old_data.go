package admin

import (
	"slices"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/monitor"
	"github.com/zeoraid/raidstorage/storage"
)

// OldData is a place that can still hold data which the mirror has lost to a pack, a restore or a repair.
// Besides the kinds of [storage.OldFile], there are two that stand for a whole backend: "outdated replica"
// if packs do not reach it or it has missed one, and "not examined" if it does not list its old files.
type OldData struct {
	Backend string `json:"backend,omitempty"`
	storage.OldFile
}

// oldDataOf lists the old data of a backend, as of the last measurement.
func oldDataOf(b raidstorage.BackendStatus, record raidstorage.Membership, usage monitor.Room) (all []OldData) {
	unserved := b.State == raidstorage.StateDisabled || b.State == raidstorage.StateFailed
	usedSpare := b.State == raidstorage.StateStandby && b.LastTID != 0
	missedPack := b.State != raidstorage.StateStandby && record.Lock == nil && slices.Contains(record.Unpacked, b.Name)
	if unserved || usedSpare || missedPack {
		all = append(all, OldData{b.Name, storage.OldFile{Kind: "outdated replica", Path: b.Place, Bytes: usage.Size(), Modified: b.Since}})
	}
	if usage.OldFiles == nil {
		return append(all, OldData{b.Name, storage.OldFile{Kind: "not examined", Path: b.Place, Bytes: -1}})
	}
	for _, file := range *usage.OldFiles {
		all = append(all, OldData{b.Name, file})
	}
	return all
}
