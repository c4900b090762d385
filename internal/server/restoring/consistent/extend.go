package consistent

import (
	"context"
	"iter"
	"maps"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/inspect/points"
	"github.com/zeoraid/raidstorage/internal/inspect/sites"
	"github.com/zeoraid/raidstorage/storage"
)

// commit is a transaction after the consistent point. Of the zero value, no parts are known.
type commit struct {
	tid    storage.TID
	needs  points.Point // see [points.Mirror.Needs]
	refers []string     // the names of other databases, in which a lost transaction may have created its objects
}

// keeps reports whether h can keep c if the other mirrors end at ends (rule O14).
func (s search) keeps(h *history, c commit, ends points.Point) bool {
	return !slices.ContainsFunc(s, func(other *history) bool {
		end := ends[other.Name]
		shared, halted := other.Shared[h.Name]
		losesNothingShared := halted && shared <= end
		hasAllParts := c.needs != nil && c.needs[other.Name] <= end
		return other != h && other.mayLose(ends) && !losesNothingShared && !hasAllParts
	}) && !slices.ContainsFunc(s.endangered(h, c, ends), func(t sites.Target) bool { return t.Certain })
}

func (h *history) mayLose(ends points.Point) bool { return !h.Complete || ends[h.Name] != h.Limit }

// endangered returns the targets of the references of c that include a mirror which may lose a transaction.
func (s search) endangered(h *history, c commit, ends points.Point) (all []sites.Target) {
	for _, name := range c.refers {
		if slices.ContainsFunc(s, func(other *history) bool {
			return other != h && other.mayLose(ends) && h.Resolve(h.Name, name).Includes(other.Name)
		}) {
			all = append(all, h.Resolve(h.Name, name))
		}
	}
	return all
}

// extend returns the latest ends, from point to limits, with which every mirror can keep all of its commits.
func (s search) extend(ctx context.Context, point, limits points.Point) (Result, error) {
	tails := make([][]commit, len(s))
	for i, h := range s {
		var err error
		if tails[i], err = h.tail(ctx, point[h.Name]); failure(err) != nil {
			return Result{}, err
		}
	}
	ends := maps.Clone(limits)
	for shortened := true; shortened; { // what one mirror gives up may have a part in a third
		shortened = false
		for i, h := range s {
			end := point[h.Name]
			for _, c := range tails[i] {
				if !s.keeps(h, c, ends) {
					break
				}
				end = c.tid
			}
			if end < ends[h.Name] {
				ends[h.Name], shortened = end, true
			}
		}
	}
	r := Result{Ends: ends}
	for i, h := range s {
		mayDangle := func(c commit) bool { return c.tid <= ends[h.Name] && s.endangered(h, c, ends) != nil }
		r.MayDangle = r.MayDangle || slices.ContainsFunc(tails[i], mayDangle)
	}
	return r, nil
}

// tail returns the commits that follow after, up to Limit. With an error, it returns those that it has read.
func (h *history) tail(ctx context.Context, after storage.TID) (all []commit, _ error) {
	if after == h.Limit {
		return nil, nil
	}
	archived, err := h.archivedNeeds(ctx, after)
	if err != nil {
		return nil, err
	}
	var scanner pickleref.Scanner
	var refs []storage.OID
	for txn, err := range h.iterate(loadhint.IgnoreBlobs(ctx), after+1) {
		if err != nil {
			return all, err
		}
		c := commit{tid: txn.TID, needs: points.Of(h.Log).Needs(txn.TID)}
		if c.needs == nil {
			c.needs = archived[txn.TID]
		}
		names := make(map[string]bool)
		for r, err := range txn.Records {
			if err != nil {
				return all, err
			}
			if refs, err = scanner.References(refs[:0], r.Data); err != nil {
				continue // an encrypted record shows no reference
			}
			for i := range scanner.Foreign() {
				names[scanner.ForeignDatabase(i)] = true
			}
		}
		c.refers = slices.Collect(maps.Keys(names))
		all = append(all, c)
	}
	return all, nil
}

// archivedNeeds returns the needs that the archives have for the commits that follow after.
func (h *history) archivedNeeds(ctx context.Context, after storage.TID) (map[storage.TID]points.Point, error) {
	all := make(map[storage.TID]points.Point)
	for _, a := range h.archived {
		for info, err := range a.Metadata(ctx, after+1, h.Limit) {
			if failure(err) != nil {
				return nil, err
			} else if info.Needs != nil {
				all[info.TID] = info.Needs
			}
		}
	}
	return all, nil
}

// iterate reads the chosen history. [search.restorable] has found it in a log or in an archive.
func (h *history) iterate(ctx context.Context, from storage.TID) iter.Seq2[*storage.Transaction, error] {
	if h.Log != nil {
		return h.Log.Iterate(ctx, from, h.Limit)
	}
	i := slices.IndexFunc(h.archived, func(a archived) bool { return a.TID == h.Limit })
	return h.archived[i].Iterate(ctx, from, h.Limit)
}
