// Package gatewayproto is the contract between a gateway (internal/server/hosts/gateway), the ZEO server in
// front of it, and the ZEO clients with which it reaches the leader. It keeps that contract out of the
// public API of packages zeoserver and zeoclient. wire.go has the messages between a gateway and the leader.
//
// Its tests are in internal/server/hosts/gateway, and those of its released messages in tests/compat/gateway_test.go.
package gatewayproto

import (
	"context"
	"errors"
	"net"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// ErrInterrupted reports that the connection to the leader was lost, and that the transaction has
// certainly not been committed and never will be. It may be sent again.
var ErrInterrupted = errors.New("the connection to the leader was lost")

// Gateway is a storage that is committed to directly while its host leads, and through the leader
// otherwise.
type Gateway interface {
	// Attach introduces the server, before that accepts connections.
	Attach(Front)
	// Fresh takes the place of the server's Config.Fresh for the clients of this storage.
	Fresh(context.Context) error
	// Admit waits until there is a leader, and returns the link to it. A nil link means that this
	// host leads: the caller commits to the storage as usual, and calls Release when the transaction
	// has ended. A switchover does not hold back a transaction that is reserved. If ctx is already
	// done, Admit still succeeds unless it would have to wait.
	Admit(ctx context.Context, reserved bool) (Link, error)
	// Reserve admits a reservation, unless this host is stepping down. It does not block.
	Reserve() bool
	// Release ends a reservation, or an admission that returned a nil link.
	Release()
	// Term returns the term in which this host leads. ok is false if it does not.
	Term() (term uint64, ok bool)
	// ForwardPack makes the leader start a pack to a Python timestamp, and does not wait for its end. It
	// does nothing and returns false if this host leads.
	ForwardPack(ctx context.Context, seconds float64) (forwarded bool, err error)
}

// Front is the ZEO server's side of one [Gateway].
type Front interface {
	// Published returns the last tid that clients were sent.
	Published() storage.TID
	// Packed reports the size after a pack to the clients.
	Packed(Size)
	// HoldVotes makes new votes wait until release is called, so that lost ones can be reserved.
	HoldVotes() (release func())
	// CloseAdmitted disconnects the clients with admitted transactions, except those that were answered
	// their votes after the given time. It cancels the reservations of other gateways.
	CloseAdmitted(before time.Time)
	// CloseVoting disconnects the clients that wait for the answer to a vote.
	CloseVoting()
	// AwaitReceipts waits until the gateways of other hosts have the outcomes of their finishes, for a
	// few seconds at most, or until ctx is done. No transaction may be admitted.
	AwaitReceipts(ctx context.Context)
	// CloseGateways disconnects the gateways of other hosts. drained reports that no vote was lost.
	CloseGateways(drained bool)
	// Report returns the encoded clients. If disconnect is not empty, it disconnects the client with
	// that ID, and returns only that one.
	Report(ctx context.Context, disconnect string) zeowire.Value
	// ServePeer serves a connection from another host until it is closed. It does not count as a
	// client.
	ServePeer(net.Conn)
}

// Size is the size of a storage. Known is false for the zero value.
type Size struct {
	Objects, Bytes int64
	Known          bool
}

// Link is a connection to one leader.
type Link interface {
	// Begin starts a transaction. lost is the transaction whose vote it repeats, or nil. The link
	// chooses origin.Token and origin.Repeats.
	Begin(ctx context.Context, meta storage.Meta, origin Origin, voter Voter, lost Txn) (Txn, error)
}

// Voter is the client of a forwarded transaction. The gateway calls it when the next leader does not
// have the transaction's vote. No method may block.
type Voter interface {
	// CanRepeat reports whether the client tolerates other commits between its vote and its finish.
	CanRepeat() bool
	Disconnect()
	// Reserve makes new votes at this host, which has become the leader, wait until release is called.
	Reserve() (release func(), ok bool)
}

// Vote is the leader's answer to a vote.
type Vote struct {
	Changed []storage.OID // the objects that the leader merged or undid, sorted
	Last    storage.TID   // the last tid under the commit lock; only for Origin.Exclusive
	// Conflicts, unless empty, are for the client to resolve. The transaction then keeps its locks,
	// and takes further changes and another vote.
	Conflicts []zeowire.Value
}

// LeaderTxn is a transaction at the leader. Its Vote method must not be used.
type LeaderTxn interface {
	storage.Txn
	storage.UndoTxn
	storage.BlobTxn
	// Forward sends the changes since the last call and votes. The leader's exceptions are returned
	// as they are. An error ends the transaction.
	Forward(ctx context.Context) (Vote, error)
}

// Txn is a forwarded transaction. Forward returns [ErrInterrupted] if the link is lost. Commit
// replaces Finish, and Abort must be called in any case.
type Txn interface {
	LeaderTxn
	// Keep makes the vote, which changes oids, outlive its link. It must succeed before the client is
	// sent the answer. Its only error is [ErrInterrupted].
	Keep(oids []storage.OID) error
	// Commit finishes the transaction and waits for the outcome, if necessary until there is a new
	// leader. If it was committed, publish is called instead of the gateway's subscriber, and Commit
	// returns nil. After [ErrInterrupted] the vote must be repeated, and Abort must wait until it has
	// been. After any other error the client must be disconnected.
	Commit(publish func(storage.Invalidation, Size)) error
	// Reserved reports whether the leader holds back new votes until this one has been repeated.
	Reserved() bool
	// AfterLoss is like Reserved, and calls f when the reservation ends. f must not block.
	AfterLoss(f func()) (reserved bool)
}

// Tap takes part in a connection of package zeoclient. Except for Connected, its methods run in the
// connection's reader, in the order of the messages, and an error closes the connection.
type Tap interface {
	Connected(Conn)
	Invalidated(storage.Invalidation) error
	// Called receives the size reports, and the calls that are not part of the ZEO protocol.
	Called(method string, args []zeowire.Value) error
}

// Conn is a connection of package zeoclient.
type Conn interface {
	// Call calls a method. decode, which may be nil, gets the reply in the connection's reader.
	Call(ctx context.Context, method string, decode func(zeowire.Value) error, args ...zeowire.Value) error
	Begin(ctx context.Context, meta storage.Meta, origin Origin) (LeaderTxn, error)
	// Fail closes the connection immediately.
	Fail(error)
	// Done is closed when the connection is, and Err then returns the reason.
	Done() <-chan struct{}
	Err() error
}

type tapKey struct{}

// WithTap returns a context with which zeoclient.Open installs tap.
func WithTap(ctx context.Context, tap Tap) context.Context {
	return context.WithValue(ctx, tapKey{}, tap)
}

// TapOf returns the tap of ctx, or nil.
func TapOf(ctx context.Context) Tap {
	tap, _ := ctx.Value(tapKey{}).(Tap)
	return tap
}

type callerKey struct{}

// WithCaller returns a context with which a gateway names the caller of a pack to the leader.
func WithCaller(ctx context.Context, caller Caller) context.Context {
	return context.WithValue(ctx, callerKey{}, caller)
}

// CallerOf returns the caller of ctx, or the zero value.
func CallerOf(ctx context.Context) Caller {
	caller, _ := ctx.Value(callerKey{}).(Caller)
	return caller
}
