package zeoserver

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
)

// The server at which a client's TLS connection ends enforces the limit of its certificate, before it
// runs or forwards a call (rule J13). A caching proxy is such a client.

// access is what a call needs.
type access struct {
	storage string // a configured storage or a view of one
	writes  bool
	nothing bool // the call fails by itself
}

func reads(c *conn, _ *arguments) access  { return access{storage: c.store.name} }
func writes(c *conn, _ *arguments) access { return access{storage: c.store.name, writes: true} }

func registers(_ *conn, args *arguments) access {
	return access{storage: strings.TrimPrefix(args.text(0), gatewayproto.Prefix), writes: !args.bool(1)}
}

// attaches reads the storage of the main connection, which may have another certificate.
func attaches(c *conn, args *arguments) access {
	c.srv.mu.Lock()
	defer c.srv.mu.Unlock()
	if main := c.srv.connWithTokenLocked(args.bytes(0)); main != nil {
		return reads(main, args)
	}
	return access{nothing: true}
}

// follows writes if it claims votes, because their reservations hold back the votes of other clients.
func follows(c *conn, args *arguments) access {
	var request gatewayproto.Follow
	return access{storage: c.store.name, writes: gatewayproto.Decode(args.at(0), &request) != nil || len(request.Votes) > 0}
}

// permit returns an exception if the client's certificate does not allow a call.
func (c *conn) permit(name string, m method, args *arguments) error {
	limit := c.credentials.limit
	if limit.IsZero() {
		return nil
	}
	var class, reason string
	need := m.needs(c, args)
	switch {
	case need.nothing:
		return nil
	case !limit.Reaches(c.srv.configuredName(need.storage)): // the same answer whether or not it exists
		class, reason = zeowire.ClassValueError, "is limited to the storages "+strings.Join(limit.Storages, ", ")
	case need.writes && limit.ReadOnly:
		class, reason = zeowire.ClassReadOnly, "is read-only"
	default:
		return nil
	}
	reason = fmt.Sprintf("certificate %s %s", c.credentials.certificate, reason)
	c.auditRefusal(name, need.storage, reason)
	return zeowire.NewException(class, zeowire.Text(reason))
}

// configuredName returns the name of the storage that name is a view of, or else name.
func (s *Server) configuredName(name string) string {
	if at := strings.LastIndexByte(name, '@'); at >= 0 && s.storages()[name] == nil {
		return name[:at]
	}
	return name
}

// storageNames returns the sorted names of the storages that the client may know of.
func (c *conn) storageNames() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(c.srv.storages())), func(name string) bool {
		return !c.credentials.limit.Reaches(name)
	})
}
