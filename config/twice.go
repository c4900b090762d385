package config

import (
	"fmt"
	"slices"
	"strings"
)

// endpoint is a storage of a ZEO server, as far as names tell.
type endpoint struct{ server, storage, host string }

// endpointOf takes all ways to say "this machine" for one.
func endpointOf(a Address, storage string) endpoint {
	if a.Path != "" {
		a.Path = absolute(a.Path)
	} else if slices.Contains([]string{"", "localhost", "127.0.0.1", "0.0.0.0", "::"}, strings.ToLower(a.Host)) {
		a.Host = "localhost"
	}
	return endpoint{server: a.String(), storage: storage}
}

// checkEndpoints refuses what a copied line makes of a mirror: members that are one storage,
// which would count as two copies and wait for each other at the first vote, and one that is
// the server itself. members are those of the mirror around; nil: there is none.
func (b *builder) checkEndpoints(storages []Storage, members map[endpoint]Pos) {
	for _, v := range storages {
		if m, ok := v.Kind.(*Mirror); ok {
			all := members
			if all == nil { // another mirror may have the same storages
				all = make(map[endpoint]Pos)
			}
			b.checkEndpoints(m.Members, all)
			continue
		}
		client, ok := v.Kind.(*ZEOClient)
		if !ok {
			continue
		}
		for _, a := range client.Servers {
			if b.isOwn(a) {
				b.l.faults.add(v.Pos, fmt.Sprintf("server: %s is this server's own address in <zeo>; specify the server that has the storage", quote(a.String())), "")
			}
		}
		if members == nil || len(client.Servers) != 1 { // several may be those of one that moves
			continue
		}
		e := endpointOf(client.Servers[0], client.Storage)
		e.host = v.Host // which reaches it, and may call it localhost
		if first, twice := members[e]; twice {
			b.l.faults.add(v.Pos, fmt.Sprintf("storage %s of the server %s is already a backend, in line %d; each backend must use a different server or storage",
				quote(e.storage), quote(e.server), first.Line), "")
			continue
		}
		members[e] = v.Pos
	}
}

// isOwn tells whether the server listens on an address.
func (b *builder) isOwn(a Address) bool {
	return slices.ContainsFunc(b.config.Server.Addresses, func(own Address) bool {
		return (own.Path != "" || own.Port != 0) && endpointOf(own, "") == endpointOf(a, "")
	})
}
