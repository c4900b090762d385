package config

import "slices"

// HasFile reports whether v, or one of its backends, is a file.
func HasFile(v Storage) bool {
	if m, isMirror := v.Kind.(*Mirror); isMirror {
		return slices.ContainsFunc(m.Members, HasFile)
	}
	_, isFile := v.Kind.(*FileStorage)
	return isFile
}

// CollectsGarbage reports whether a pack may remove the garbage of v, or of one of its backends.
func CollectsGarbage(v Storage) bool {
	switch k := v.Kind.(type) {
	case *Mirror:
		return slices.ContainsFunc(k.Members, CollectsGarbage)
	case *FileStorage:
		return k.PackGC
	case *ZEOClient:
		return !k.NoPackGC
	}
	return true
}

// BlindPackHint is the remedy for [Config.PacksBlindly].
const BlindPackHint = "if one site mounts several of these databases, set pack-gc false on its ZEO servers and <zeoclient> sections"

// PacksBlindly reports whether another storage may refer to v, a ZEO server that collects garbage outside a mirror.
func (c *Config) PacksBlindly(v Storage) bool {
	z, isZEO := v.Kind.(*ZEOClient)
	if !isZEO || z.NoPackGC {
		return false
	}
	sites := c.SiteMap()
	return slices.ContainsFunc(c.Storages, func(other Storage) bool { return sites.Related(other.Name, v.Name) })
}
