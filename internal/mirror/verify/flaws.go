package verify

import (
	"reflect"
	"slices"

	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
)

// This file covers what decides a client's results besides the records. None of it is repaired in place.

const (
	recopyHint  = "to copy a backend again, disable it, and recover it with -full and -rollback"
	replaceHint = "move the backend's files elsewhere, and recover it" + KeepOldHint
)

// reportFlaws adds the findings for the flaws that the scans have found. A side with a flaw is wrong only if
// there is one without any finding to copy from.
func (v *verification) reportFlaws() {
	for _, x := range v.sides {
		x.flawed = len(v.survey.Flaws(x)) > 0
	}
	sides := except(v.active(), func(x *side) bool { return v.wrong[x.Name()] })
	replaceable := slices.ContainsFunc(sides, func(x *side) bool {
		suspect := slices.ContainsFunc(v.report.Listed, func(f Finding) bool { return f.Backend == x.Name() && !f.Repaired && !f.Lost })
		return !suspect && !x.flawed
	})
	for _, x := range sides {
		for _, flaw := range v.survey.Flaws(x) {
			v.found = append(v.found, Finding{Backend: x.Name(), Kind: MetadataDiffers, OID: flaw.OID, TID: flaw.TID,
				Detail: flaw.Reason + "; " + recopyHint, Wrong: replaceable})
		}
	}
}

// compareMarkers adds findings if the sides disagree about the Python version of the database. A majority
// decides nothing, because a conversion changes one file.
func (v *verification) compareMarkers() {
	sides := except(v.active(), func(x *side) bool { return !storage.Supports(x.Storage(), reflect.TypeFor[storage.Python2Holder]()) })
	python2 := except(sides, func(x *side) bool { return !storage.HoldsPython2(x.Storage()) })
	if len(python2) == 0 || len(python2) == len(sides) || v.report.Through == 0 {
		return
	}
	for _, x := range sides {
		detail := "it is marked as a Python 3 database, and another backend as Python 2; unless the database was converted, this one is wrong"
		if slices.Contains(python2, x) {
			detail = "it is marked as a Python 2 database, and another backend as Python 3; if the database was converted, this one is wrong"
		}
		v.found = append(v.found, Finding{Backend: x.Name(), Kind: MetadataDiffers, Detail: detail + "; " + recopyHint})
	}
}

// compareHeaders adds findings if the sides differ in the status or the extension of transaction tid.
func (v *verification) compareHeaders(sides []*side, tid storage.TID) {
	var horizon storage.TID
	for _, x := range sides {
		horizon = max(horizon, x.horizon)
	}
	for _, x := range sides {
		differing, all := 0, 0
		for _, other := range sides {
			if x.at(tid) && other.at(tid) {
				all++
				if compare.HeadersDiffer(&x.txn, &other.txn, horizon) {
					differing++
				}
			}
		}
		if differing > 0 && 2*differing >= all {
			v.found = append(v.found, Finding{Backend: x.Name(), Kind: MetadataDiffers, TID: tid,
				Detail: "the status or the extension differs; " + recopyHint})
		}
	}
}
