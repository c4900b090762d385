package config

import (
	"fmt"
	"path/filepath"
	"strings"

	"github.com/zeoraid/raidstorage/internal/text/present"
)

// identity returns storage.Backend.Identity, which distinguishes a backend's storage from
// another one of the same name. Paths are relative to the state directory, so that a database can
// be moved or restored together with its state.
//
// In a cluster, where each host has its own state directory, the identity has the absolute paths
// and the host name.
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

// location returns storage.Backend.Place.
func location(v Storage) string {
	if v.Host != "" {
		host := v.Host
		v.Host = ""
		return location(v) + present.OnHost(host)
	}
	switch k := v.Kind.(type) {
	case *FileStorage:
		return absolute(k.Path)
	case *ZEOClient:
		text := strings.Join(k.addresses(), ", ")
		if k.Storage != "1" { // omit the default name
			text += " storage " + k.Storage
		}
		return text
	}
	return describe(v)
}

// describe returns a description of a storage for messages.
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

// exclusiveResources returns what a storage needs for itself. Two storages that share a resource
// are the same, or cannot be open at the same time.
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
