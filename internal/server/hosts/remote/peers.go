package remote

// A backend repairs itself from the heal.Peers of the leader's mirror, because only the leader knows every
// backend and archive. A leader on another host keeps one spare
// connection open for that, on which the roles of rpc.go are reversed:
//
//	leader  term 57 one main/a peers
//	host    ok
//	host    {"say":"next source","with":["0 b"]}           the keys of the sources that it has tried
//	leader  {"say":"done","with":{"Key":"0 c","Name":"c"}}
//	host    {"say":"read log","source":"0 c","mode":1,...}   or opLoad, or opReadBlob
//	host    {"say":"report","with":[{"Path":...}]}
//
// The host closes the connection after one repair or report, and the leader dials the next spare at the first call.
// These connections belong to no session, since a backend can need a repair while it opens.
//
// This file has the leader's side, and peers_host.go the host's.

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// These values, and the fields of heal.Fault, are part of the protocol.
const (
	peersWord = "peers"

	opNextSource = "next source" // fails if only unreachable sources are left
	opReport     = "report"
)

// maxPeerConns bounds the connections on which a leader serves one backend.
const maxPeerConns = 32

// sourceID is the result of opNextSource. It is zero after the last source.
type sourceID struct {
	Key, Name string
	Outsider  bool `json:",omitempty"`
}

// providePeers starts to serve c.peers to the host, unless it does so already.
func (c *client) providePeers() {
	if c.peers == nil || c.beginCall(c.ctx) != nil {
		return
	}
	defer c.calls.Done()
	if !c.providing.Swap(true) {
		c.calls.Go(func() {
			defer c.providing.Store(false)
			c.keepSpare()
		})
	}
}

// keepSpare replaces the spare connection whenever it is used or lost.
func (c *client) keepSpare() {
	slots := make(chan struct{}, maxPeerConns)
	retry := backoff.Backoff{Min: 10 * time.Millisecond, Max: spareTimeout / 2}
	for {
		slots <- struct{}{} // closing the client frees them
		conn, err := c.awaitCall()
		if err != nil {
			<-slots
			if errtype.Is[*storage.DeposedError](err) || retry.Wait(c.ctx) != nil {
				return
			}
			continue
		}
		retry.Reset()
		c.calls.Go(func() {
			defer func() { <-slots }()
			defer conn.abort()
			defer context.AfterFunc(c.ctx, conn.abort)()
			h := &rpcHandler{rpcConn: conn, life: c.ctx, peers: c.peers}
			h.serve(c.ctx, &c.calls)
		})
	}
}

// awaitCall dials a spare connection, and returns it when the host has begun a call.
func (c *client) awaitCall() (*rpcConn, error) {
	nc, err := c.handshake(c.ctx, request{peers: true}, func(string) error { return nil })
	if err != nil {
		return nil, err
	}
	conn := newRPCConn(nc, 0)
	defer context.AfterFunc(c.ctx, conn.abort)()
	if _, err := conn.in.Peek(1); err != nil {
		conn.abort()
		return nil, err
	}
	return conn, nil
}

// servePeers executes a call of the host.
func (h *rpcHandler) servePeers(req rpcRequest) (with any, err error) {
	switch req.Op {
	case opReport:
		var faults []heal.Fault
		if err := req.decode(&faults); err != nil {
			return nil, err
		}
		for _, f := range faults {
			h.peers.Report(f)
		}
		return nil, nil
	case opNextSource:
		var tried []string
		if err := req.decode(&tried); err != nil {
			return nil, err
		}
		for key, source := range keyedSources(req.ctx, h.peers, &err) {
			if !slices.Contains(tried, key) {
				return sourceID{key, source.Name(), !heal.IsInSync(source)}, nil
			}
		}
		return sourceID{}, err
	case opReadLog, opLoad, opReadBlob:
		for key, source := range keyedSources(req.ctx, h.peers, &err) {
			if key == req.Source {
				return h.read(req, source)
			}
		}
		return nil, errors.New("the source of the repair has become unreachable")
	}
	return nil, fmt.Errorf("unknown call %q: the hosts have different versions", req.Op)
}

// keyedSources yields the reachable sources, and adds the errors of the others to unreachable. A key stays the
// same while other backends come and go, and differs between sources of one name.
func keyedSources(ctx context.Context, peers heal.Peers, unreachable *error) iter.Seq2[string, heal.Source] {
	return func(yield func(string, heal.Source) bool) {
		seen := make(map[string]int)
		for source, err := range peers.Sources(ctx) {
			if err != nil {
				*unreachable = errors.Join(*unreachable, err)
				continue
			}
			name := source.Name()
			if !yield(fmt.Sprintf("%d %s", seen[name], name), source) {
				return
			}
			seen[name]++
		}
	}
}
