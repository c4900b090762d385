package running

import (
	"fmt"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/setup/advice"
	"github.com/zeoraid/raidstorage/storage"
)

// explainRefusal adds the remedy to err, with which the running mirror has refused the change c from the
// settings from to m. Too few in-sync backends usually call for a recovery, but not if c itself takes them out.
func explainRefusal(
	m *config.Mirror, err error, name string, running *raidstorage.Mirror, from *config.Mirror, c raidstorage.Change,
) error {
	if !errtype.Is[*storage.UnavailableError](err) {
		return err
	}
	var reopened []string
	c.Backends = slices.Clone(c.Backends)
	for i, v := range m.Members {
		if k := config.IndexOf(from.Members, v.Name); k >= 0 && c.Backends[i].Open != nil && staysInSyncAtRestart(from.Members[k], v) {
			reopened, c.Backends[i].Open = append(reopened, v.Name), nil
		}
	}
	c.InPlace = slices.DeleteFunc(slices.Clone(c.InPlace), func(name string) bool { return slices.Contains(reopened, name) })
	if _, rest := running.Plan(c); rest == nil && reopened != nil {
		return &storage.InvalidError{Op: "reload", Reason: fmt.Sprintf("storage %s: changing the settings of backend %s requires a restart",
			name, strings.Join(reopened, " and "))}
	}
	if running.Status().Condition != raidstorage.Optimal {
		return err
	}
	return advice.With(err, "a new or changed backend counts only after its resync; add or change one backend per reload, "+
		"and wait until the mirror is optimal before the next step, or lower the quorums")
}

// staysInSyncAtRestart reports whether a start recognizes next as the backend was. See recordNewBlobDirs.
func staysInSyncAtRestart(was, next config.Storage) bool {
	if f, ok := next.Kind.(*config.FileStorage); ok && next.Host == "" {
		withoutBlobs := config.Storage{Kind: &config.FileStorage{Path: f.Path}}
		if config.Describe(withoutBlobs) == config.Describe(was) {
			return true
		}
	}
	return config.Describe(next) == config.Describe(was)
}
