package admin

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/text/present"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// ZEOServer is the source of the clients and conflicts. [*zeoserver.Server] implements it, and
// documents the methods.
type ZEOServer interface {
	Status() map[string]zeoserver.Status
	Clients() []zeoserver.Client
	Disconnect(ctx context.Context, id string) (zeoserver.Client, error)
	Conflicts(ctx context.Context, storage string, limit int) zeoserver.Conflicts
}

// Clients is the response to GET /clients.
type Clients struct {
	Time    time.Time   `json:"time"`
	Clients []ZEOClient `json:"clients"` // a client that blocks others comes first
}

// ZEOClient is the JSON form of [zeoserver.Client].
type ZEOClient struct {
	ID          string                `json:"id"`
	Storage     string                `json:"storage"`
	Host        string                `json:"host,omitempty"` // the standby or proxy that serves the client
	Address     string                `json:"address"`
	Certificate string                `json:"certificate,omitempty"`
	Label       string                `json:"label"`
	Protocol    string                `json:"protocol"`
	ReadOnly    bool                  `json:"read_only"`
	Connected   time.Time             `json:"connected"`
	Loads       int64                 `json:"loads"`
	Commits     int64                 `json:"commits"`
	Conflicts   int64                 `json:"conflicts"`
	LoadRate    float64               `json:"loads_per_second"`
	CommitRate  float64               `json:"commits_per_second"`
	State       zeoserver.ClientState `json:"state"`
	Since       time.Time             `json:"since,omitzero"`
	User        string                `json:"user,omitempty"`
	Description string                `json:"description,omitempty"`
	Blocking    int                   `json:"blocking"`
}

// String identifies the client by its ID, address and label.
func (c ZEOClient) String() string {
	if c.Label == "" {
		return fmt.Sprintf("%s (%s)", c.ID, c.Address)
	}
	return fmt.Sprintf("%s (%s, %s)", c.ID, c.Label, c.Address)
}

func clientOf(c zeoserver.Client) ZEOClient {
	c.Connected = c.Connected.UTC()
	c.Since = c.Since.UTC()
	c.LoadRate = hundredths(c.LoadRate)
	c.CommitRate = hundredths(c.CommitRate)
	return ZEOClient(c)
}

func hundredths(v float64) float64 { return math.Round(v*100) / 100 }

func noZEOServer() *Failure {
	return &Failure{Kind: KindUnsupported, Text: "this admin API has no ZEO server"}
}

// storages returns the named storage, or all if name is empty.
func (s *Server) storages(name string) (map[string]zeoserver.Status, *Failure) {
	if s.cfg.ZEO == nil {
		return nil, noZEOServer()
	}
	all := s.cfg.ZEO.Status()
	if name == "" {
		return all, nil
	}
	st, ok := all[name]
	if !ok {
		return nil, &Failure{Kind: KindInvalid, Text: noMirrorAmong(name, slices.Sorted(maps.Keys(all)))}
	}
	return map[string]zeoserver.Status{name: st}, nil
}

func (s *Server) listClients(r *http.Request) (any, *Failure) {
	return s.clients(r.URL.Query().Get("mirror"))
}

func (s *Server) clients(name string) (*Clients, *Failure) {
	if _, f := s.storages(name); f != nil {
		return nil, f
	}
	list := &Clients{Time: s.cfg.Clock().UTC(), Clients: []ZEOClient{}}
	for _, c := range s.cfg.ZEO.Clients() {
		if name == "" || c.Storage == name || strings.HasPrefix(c.Storage, name+"@") { // a historical view
			list.Clients = append(list.Clients, clientOf(c))
		}
	}
	return list, nil
}

// disconnectWait is how long a disconnect waits for a commit that is finishing. It is shorter than
// forwardResponseTimeout.
const disconnectWait = 4 * time.Second

// disconnect closes the connection of one ZEO client.
func (s *Server) disconnect(q *request) {
	if s.cfg.ZEO == nil {
		reject(q.w, http.StatusNotImplemented, *noZEOServer())
		return
	}
	ctx, cancel := context.WithTimeout(q.ctx, disconnectWait)
	defer cancel()
	before, err := s.cfg.ZEO.Disconnect(ctx, q.body.Client)
	if errors.Is(err, zeoserver.ErrNoSuchClient) {
		reject(q.w, http.StatusNotFound, Failure{Kind: KindInvalid, Text: noClient(q.body.Client), Hint: q.target.Complete(noClientHint)})
		return
	}
	client := clientOf(before)
	end := Message{Type: TypeEnd, Text: fmt.Sprintf("client %v was disconnected", client), Client: &client}
	if err != nil {
		end.Text, end.GoesOn = fmt.Sprintf("client %v will be disconnected when the storage has completed its request", client), true
		end.Hint = "a commit that is finishing cannot be interrupted; if it takes long, check the backends with zeoraid status"
	}
	audit(q.audit, slog.LevelInfo, "succeeded", "result", end.Text)
	if r := s.entry(client.Storage).history; r != nil { // without the label, because the events need no token
		r.addEvent(s.cfg.Clock(), present.Neutral, "An operator disconnected client "+client.ID)
	}
	q.w.Header().Set("Content-Type", "application/x-ndjson")
	if q.send(Message{Type: TypeBegin, Text: "disconnect client " + client.ID}) == nil {
		q.send(end)
	}
}

const noClientHint = "a client gets a new id when it reconnects; zeoraid clients lists the current ones"

func noClient(id string) string { return fmt.Sprintf("no client with the id %.40q is connected", id) }

// Clients lists the ZEO clients of the named mirror or, if mirror is empty, of all storages. It
// returns a [*Failure] if the server rejects the request, and otherwise an [*UnreachableError] or
// ctx's error.
func (c Client) Clients(ctx context.Context, mirror string) (*Clients, error) {
	return get[Clients](ctx, c, "/clients", url.Values{"mirror": {mirror}})
}

// Disconnect closes the connection of the ZEO client with the given ID; see
// [zeoserver.Server.Disconnect]. Progress and results are as for [Client.Do].
func (c Client) Disconnect(ctx context.Context, id string, progress func(Message)) (*Message, error) {
	return c.do(ctx, "/disconnect", Request{Client: id}, progress)
}
