package config

import (
	"fmt"
	"path/filepath"
	"strings"
)

// identity is a member's raidstorage.Backend.Identity: what tells its storage from
// another one of its name. Paths go from the mirror's state directory, so that a
// database may be moved, or restored, together with its state.
//
// In a cluster they are those of the host that has the member, as each host has a state
// directory of its own.
func identity(v Storage, stateDir string) string {
	if v.Host != "" {
		return describeWith(v, filepath.Clean) + " on host " + v.Host
	}
	return describeWith(v, func(path string) string {
		path = absolute(path)
		if rel, err := filepath.Rel(absolute(stateDir), path); err == nil {
			path = filepath.ToSlash(rel)
		}
		return path
	})
}

// location is a member's raidstorage.Backend.Place.
func location(v Storage) string {
	if v.Host != "" {
		host := v.Host
		v.Host = ""
		return location(v) + " on " + host
	}
	switch k := v.Kind.(type) {
	case *FileStorage:
		return absolute(k.Path)
	case *ZEOClient:
		text := strings.Join(k.addresses(), ", ")
		if k.Storage != "1" { // what a server has if nobody named it
			text += " storage " + k.Storage
		}
		return text
	}
	return describe(v)
}

// describe tells people what a storage is.
func describe(v Storage) string {
	if v.Host != "" {
		return identity(v, "")
	}
	return describeWith(v, absolute)
}

func describeWith(v Storage, show func(path string) string) string {
	switch k := v.Kind.(type) {
	case *FileStorage:
		text := "file " + show(k.Path)
		if k.BlobDir != "" {
			text += " with blobs in " + show(k.BlobDir)
		}
		return text
	case *ZEOClient:
		return fmt.Sprintf("storage %s at %s", k.Storage, strings.Join(k.addresses(), ", "))
	case *Mirror:
		return "mirror with its state in " + show(k.StateDir)
	}
	return "in memory"
}

// exclusiveResources are what a storage has for itself: two that share one cannot be open together, or
// are the same.
func exclusiveResources(v Storage) []string {
	var all []string
	switch k := v.Kind.(type) {
	case *FileStorage:
		all = append(all, "file "+absolute(k.Path))
		if k.BlobDir != "" {
			all = append(all, "blobs "+absolute(k.BlobDir))
		}
	case *ZEOClient:
		for _, a := range k.Servers {
			all = append(all, "storage "+k.Storage+" at "+a.String())
		}
	case *Mirror:
		all = append(all, "state "+absolute(k.StateDir))
		for _, m := range k.Members {
			all = append(all, exclusiveResources(m)...)
		}
	}
	return all
}
