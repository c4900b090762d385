package daemon

// A mistyped or swapped path is valid in itself. Only the running server knows where the data is.

import (
	"fmt"
	"maps"
	"path/filepath"
	"slices"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/setup/readiness"
)

// dataPlaces returns the values of the keys that locate this machine's data, by a description of each key.
func dataPlaces(cfg *config.Config) map[string]string {
	places := make(map[string]string)
	add := func(key, section, value string) {
		if value != "" {
			places[key+" of "+section] = filepath.Clean(value)
		}
	}
	addFile := func(section string, v config.Storage) {
		if file, ok := v.Kind.(*config.FileStorage); ok {
			add("path", section, file.Path)
			add("blob-dir", section, file.BlobDir)
		}
	}
	for _, v := range cfg.Here() {
		m, ok := v.Kind.(*config.Mirror)
		if !ok {
			addFile("storage "+v.Name, v)
			continue
		}
		for _, b := range m.Members {
			addFile("backend "+config.MemberName(v.Name, b.Name), b)
		}
		if cfg.Cluster != nil { // its hosts compare their archives instead
			continue
		}
		for _, b := range m.Backups {
			add("url", "backup "+config.MemberName(v.Name, b.Name), b.URL)
		}
	}
	return places
}

// movedData finds the data that a restart with file would look for elsewhere.
func movedData(running map[string]string, file *config.Config) (all []readiness.Finding) {
	edited := dataPlaces(file)
	for _, key := range slices.Sorted(maps.Keys(running)) {
		if place, ok := edited[key]; ok && place != running[key] {
			all = append(all, readiness.Finding{Topic: readiness.Topic{Kind: readiness.Config},
				Text: fmt.Sprintf("the %s in the file is not the one in use; undo that edit, or finish the move", key)})
		}
	}
	return all
}
