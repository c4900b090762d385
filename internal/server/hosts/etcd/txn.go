package etcd

// This file defines the subset of etcd's JSON API that the package uses. Keys and values are in
// base64, as Go encodes []byte, and 64-bit numbers are strings. Responses omit zero values.

import (
	"context"
	"strconv"
	"time"
)

// txn is a transaction. If all of Compare holds, etcd executes Success, and otherwise Failure.
type txn struct {
	Compare []compare `json:"compare,omitempty"`
	Success []op      `json:"success,omitempty"`
	Failure []op      `json:"failure,omitempty"`
}

type compare struct {
	Key            []byte  `json:"key"`
	Result         string  `json:"result"`
	Target         string  `json:"target"`
	Value          []byte  `json:"value,omitempty"`
	ModRevision    *number `json:"mod_revision,omitempty"`
	CreateRevision *number `json:"create_revision,omitempty"`
}

// number is a 64-bit integer that is encoded as a string.
type number int64

func (n number) MarshalText() ([]byte, error) { return strconv.AppendInt(nil, int64(n), 10), nil }

func (n *number) UnmarshalText(text []byte) error {
	v, err := strconv.ParseInt(string(text), 10, 64)
	*n = number(v)
	return err
}

// op is an operation of a transaction. Exactly one field is set.
type op struct {
	Range  *keyRange   `json:"request_range,omitempty"`
	Put    *putRequest `json:"request_put,omitempty"`
	Delete *keyRange   `json:"request_delete_range,omitempty"`
}

// keyRange is a single key, or the keys from Key up to but excluding End.
type keyRange struct {
	Key []byte `json:"key"`
	End []byte `json:"range_end,omitempty"`
}

// below returns the keys that begin with prefix, which ends with a slash.
func below(prefix string) *keyRange {
	return &keyRange{Key: []byte(prefix), End: []byte(prefix[:len(prefix)-1] + "0")}
}

type putRequest struct {
	Key   []byte `json:"key"`
	Value []byte `json:"value"`
	Lease number `json:"lease,omitempty"`
}

// txnResponse is the response to a txn.
type txnResponse struct {
	Header    header `json:"header"`
	Succeeded bool   `json:"succeeded"`
	Responses []struct {
		Range rangeResponse `json:"response_range"`
	} `json:"responses"`

	retried bool // an earlier attempt may have been applied
}

type header struct {
	Revision number `json:"revision"`
}

type rangeResponse struct {
	Kvs []keyValue `json:"kvs"`
}

type keyValue struct {
	Key         []byte `json:"key"`
	Value       []byte `json:"value"`
	ModRevision number `json:"mod_revision"` // 0 if the key does not exist
	Lease       number `json:"lease"`
}

// get returns the key that the i-th executed operation has read, or the zero value.
func (o *txnResponse) get(i int) keyValue {
	if i >= len(o.Responses) || len(o.Responses[i].Range.Kvs) == 0 {
		return keyValue{}
	}
	return o.Responses[i].Range.Kvs[0]
}

func equals(key, value string) compare {
	return compare{Key: []byte(key), Target: "VALUE", Result: "EQUAL", Value: []byte(value)}
}

func absent(key string) compare {
	return compare{Key: []byte(key), Target: "CREATE", Result: "EQUAL", CreateRevision: new(number)}
}

// unchanged holds if key was last modified at the given revision, or is absent and at is 0.
func unchanged(key string, at number) compare {
	return compare{Key: []byte(key), Target: "MOD", Result: "EQUAL", ModRevision: &at}
}

func get(key string) op { return op{Range: &keyRange{Key: []byte(key)}} }

func store(key string, value []byte, lease number) op {
	return op{Put: &putRequest{Key: []byte(key), Value: value, Lease: lease}}
}

func remove(key string) op { return op{Delete: &keyRange{Key: []byte(key)}} }

// do executes a transaction.
func (c *client) do(ctx context.Context, t txn) (*txnResponse, error) {
	var o txnResponse
	retried, err := c.call(ctx, "kv/txn", t, &o)
	if err != nil {
		return nil, err
	}
	o.retried = retried
	return &o, nil
}

// grant returns a new lease.
func (c *client) grant(ctx context.Context, lease time.Duration) (number, error) {
	var granted struct {
		ID number `json:"ID"`
	}
	_, err := c.call(ctx, "lease/grant", map[string]number{"TTL": number(lease / time.Second)}, &granted)
	return granted.ID, err
}

// keepAlive renews a lease and returns its remaining time, or 0 if it has expired.
func (c *client) keepAlive(ctx context.Context, lease number) (time.Duration, error) {
	if lease == 0 {
		return 0, nil
	}
	var kept struct {
		Result struct {
			TTL number `json:"TTL"`
		} `json:"result"`
	}
	_, err := c.call(ctx, "lease/keepalive", map[string]number{"ID": lease}, &kept)
	return max(0, time.Duration(kept.Result.TTL)*time.Second), err
}
