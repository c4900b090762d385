package config

import (
	"fmt"
	"path/filepath"
	"strings"

	"github.com/zeoraid/raidstorage/internal/text/present"
)

// BackendIdentity returns storage.Backend.Identity, which distinguishes a backend's storage from
// another one of the same name. Paths are relative to the state directory, so that a database can
// be moved or restored together with its state.
//
// In a cluster, where each host has its own state directory, the identity has the absolute paths
// and the host name.
func BackendIdentity(v Storage, stateDir string) string {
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

// Location returns storage.Backend.Place.
func Location(v Storage) string {
	if v.Host != "" {
		host := v.Host
		v.Host = ""
		return Location(v) + present.OnHost(host)
	}
	switch k := v.Kind.(type) {
	case *FileStorage:
		return absolute(k.Path)
	case *ZEOClient:
		text := strings.Join(ServerAddresses(k), ", ")
		if k.Storage != "1" { // omit the default name
			text += " storage " + k.Storage
		}
		return text
	}
	return Describe(v)
}

// Describe returns a description of a storage for messages.
func Describe(v Storage) string {
	if v.Host != "" {
		return BackendIdentity(v, "")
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
		return fmt.Sprintf("storage %s at %s", k.Storage, strings.Join(ServerAddresses(k), ", "))
	case *Mirror:
		return "mirror with its state in " + show(k.StateDir)
	}
	return "in memory"
}

// ExclusiveResources returns what a storage needs for itself. Two storages that share a resource
// are the same, or cannot be open at the same time.
func ExclusiveResources(v Storage) []string {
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
			all = append(all, ExclusiveResources(m)...)
		}
	}
	return all
}

// ServerAddresses returns the addresses of the servers of z, as text.
func ServerAddresses(z *ZEOClient) (all []string) {
	for _, a := range z.Servers {
		all = append(all, a.String())
	}
	return all
}
