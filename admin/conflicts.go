package admin

import (
	"context"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"time"

	"github.com/zeoraid/raidstorage/zeoserver"
)

// Conflicts is the response to GET /conflicts.
type Conflicts struct {
	Time     time.Time          `json:"time"`
	Storages []StorageConflicts `json:"storages"` // sorted by name
}

// StorageConflicts is the JSON form of [zeoserver.Conflicts].
type StorageConflicts struct {
	Name    string    `json:"name"`
	Since   time.Time `json:"since"`   // when the ZEO server started; in a cluster, the last change of leader
	Commits int64     `json:"commits"` // since then
	ConflictCounts
	Objects []HotObject `json:"objects"` // those with the most failures first
	// PathsPending is true while the server searches for the paths of some objects. Ask again later.
	PathsPending bool `json:"paths_pending,omitempty"`
}

// ConflictCounts is the JSON form of [zeoserver.ConflictCounts].
type ConflictCounts struct {
	Failed   int64 `json:"failed"`   // the client got a ConflictError
	Read     int64 `json:"read"`     // the client got a ReadConflictError
	Merged   int64 `json:"merged"`   // by the server
	Resolved int64 `json:"resolved"` // by the client
}

// HotObject is the JSON form of [zeoserver.HotObject].
type HotObject struct {
	OID   OID     `json:"oid"`
	Class string  `json:"class"`
	Path  string  `json:"path"` // the names along a path from the root; empty if none is known
	Score float64 `json:"score"`
	ConflictCounts
	First    time.Time         `json:"first"`
	Last     time.Time         `json:"last"`
	Examples []ConflictExample `json:"examples"`
}

// ConflictExample is the JSON form of [zeoserver.ConflictExample].
type ConflictExample struct {
	Time             time.Time                 `json:"time"`
	Outcome          zeoserver.ConflictOutcome `json:"outcome"`
	Reason           string                    `json:"reason,omitempty"`
	Client           string                    `json:"client"`
	User             string                    `json:"user"`
	Description      string                    `json:"description"`
	OtherTID         TID                       `json:"other_tid"`
	OtherUser        string                    `json:"other_user"`
	OtherDescription string                    `json:"other_description"`
}

const (
	defaultHotObjects = 20
	maxHotObjects     = 500
	// lookupTimeout bounds the reading of classes, descriptions and paths, so that the counts are
	// reported even if the storage hangs.
	lookupTimeout = 3 * time.Second
)

func (s *Server) listConflicts(r *http.Request) (any, *Failure) {
	limit, f := limitOf(r.URL.Query(), defaultHotObjects, maxHotObjects)
	if f != nil {
		return nil, f
	}
	return s.conflicts(r.Context(), r.URL.Query().Get("mirror"), limit, lookupTimeout)
}

// conflicts returns the report, after waiting at most pathWait for the paths of its objects.
func (s *Server) conflicts(ctx context.Context, mirror string, limit int, pathWait time.Duration) (*Conflicts, *Failure) {
	storages, f := s.storages(mirror)
	if f != nil {
		return nil, f
	}
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	all := &Conflicts{Time: s.cfg.Clock().UTC(), Storages: []StorageConflicts{}}
	for _, name := range slices.Sorted(maps.Keys(storages)) {
		report := s.cfg.ZEO.Conflicts(ctx, name, limit)
		v := StorageConflicts{
			Name:           name,
			Since:          storages[name].Start.UTC(),
			Commits:        storages[name].Commits,
			ConflictCounts: ConflictCounts(report.Total),
			Objects:        []HotObject{},
		}
		for _, o := range report.Objects {
			v.Objects = append(v.Objects, hotObjectOf(o))
		}
		all.Storages = append(all.Storages, v)
	}
	ctx, cancel = context.WithTimeout(ctx, pathWait)
	defer cancel()
	for i := range all.Storages {
		v := &all.Storages[i]
		v.PathsPending = s.addPaths(ctx, v.Name, v.Objects)
	}
	return all, nil
}

func hotObjectOf(o zeoserver.HotObject) HotObject {
	v := HotObject{
		OID:            OID(o.OID),
		Class:          o.Class,
		Score:          hundredths(o.Score),
		ConflictCounts: ConflictCounts(o.Counts),
		First:          o.First.UTC(),
		Last:           o.Last.UTC(),
	}
	for _, e := range o.Examples {
		v.Examples = append(v.Examples, ConflictExample{
			Time: e.Time.UTC(), Outcome: e.Outcome, Reason: e.Reason, Client: e.Client, User: e.User, Description: e.Description,
			OtherTID: TID(e.OtherTID), OtherUser: e.OtherUser, OtherDescription: e.OtherDescription,
		})
	}
	return v
}

// Conflicts returns the objects with the most recent failures in the named mirror or, if mirror is
// empty, in each storage. limit is the number of objects, at most 500; zero selects 20. Errors are
// as for [Client.Clients].
func (c Client) Conflicts(ctx context.Context, mirror string, limit int) (*Conflicts, error) {
	query := url.Values{"mirror": {mirror}}
	if limit != 0 {
		query.Set("limit", strconv.Itoa(limit))
	}
	return get[Conflicts](ctx, c, "/conflicts", query)
}
