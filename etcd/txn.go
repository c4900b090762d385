package etcd

// The requests that are used of etcd's, in its JSON: keys and values are in base64, as Go writes
// []byte, and numbers of 64 bits are strings. What is 0 or empty is left out of answers.

import (
	"context"
	"strconv"
	"time"
)

// txn is a transaction: if all of Compare is so, Success is done, else Failure.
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

// number is one of 64 bits.
type number int64

func (n number) MarshalText() ([]byte, error) { return strconv.AppendInt(nil, int64(n), 10), nil }

func (n *number) UnmarshalText(text []byte) error {
	v, err := strconv.ParseInt(string(text), 10, 64)
	*n = number(v)
	return err
}

// op is one of these.
type op struct {
	Range  *keyRange   `json:"request_range,omitempty"`
	Put    *putRequest `json:"request_put,omitempty"`
	Delete *keyRange   `json:"request_delete_range,omitempty"`
}

// keyRange are one, or those from Key up to End.
type keyRange struct {
	Key []byte `json:"key"`
	End []byte `json:"range_end,omitempty"`
}

type putRequest struct {
	Key   []byte `json:"key"`
	Value []byte `json:"value"`
	Lease number `json:"lease,omitempty"`
}

// txnResponse is the answer to a txn.
type txnResponse struct {
	Header    header `json:"header"`
	Succeeded bool   `json:"succeeded"`
	Responses []struct {
		Range rangeResponse `json:"response_range"`
	} `json:"responses"`

	retried bool // it was sent more than once: one sent before may have been done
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
	ModRevision number `json:"mod_revision"` // 0: there is no such key
	Lease       number `json:"lease"`
}

// get returns what the i-th op of those that were done has found, a zero pair if nothing.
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

// unchanged is true if key was last changed at a revision; 0: there was none.
func unchanged(key string, at number) compare {
	return compare{Key: []byte(key), Target: "MOD", Result: "EQUAL", ModRevision: &at}
}

func get(key string) op { return op{Range: &keyRange{Key: []byte(key)}} }

func store(key string, value []byte, lease number) op {
	return op{Put: &putRequest{Key: []byte(key), Value: value, Lease: lease}}
}

func remove(key string) op { return op{Delete: &keyRange{Key: []byte(key)}} }

// do does a transaction.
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

// keepAlive renews a lease and returns how long it lasts from now; 0: it has ended.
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
