// Clients of the JSON gateway. Each has one HTTP/1 connection for requests, and one for its watch.

package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

type object = map[string]any

// jsonMessage has the fields that the clients read, of all responses.
type jsonMessage struct {
	Header struct {
		Revision int64 `json:",string"`
	}
	Token  string
	ID     string
	TTL    int64 `json:",string"`
	Events []struct {
		Kv struct {
			ModRevision int64 `json:"mod_revision,string"`
		}
	}
	Canceled        bool
	CancelReason    string `json:"cancel_reason"`
	CompactRevision int64  `json:"compact_revision,string"`
	// A stream wraps each message in one of these.
	Result *jsonMessage
	Error  any
}

type statusError struct {
	status int
	body   string
}

func (e statusError) Error() string {
	return fmt.Sprintf("%s (%d)", e.body, e.status)
}

func hasStatus(err error, status int) bool {
	found, isStatus := errors.AsType[statusError](err)
	return isStatus && found.status == status
}

// send returns the body of a successful response, which the caller closes.
func send(ctx context.Context, client *http.Client, method, url string, header http.Header, body any) (io.ReadCloser, error) {
	var content io.Reader
	if body != nil {
		content = bytes.NewReader(must(json.Marshal(body)))
	}
	request := must(http.NewRequestWithContext(ctx, method, url, content))
	request.Header = header

	response, err := client.Do(request)
	if err != nil {
		return nil, err
	}
	if response.StatusCode >= http.StatusMultipleChoices {
		defer response.Body.Close()
		text, _ := io.ReadAll(response.Body)
		return nil, statusError{response.StatusCode, string(text)}
	}
	return response.Body, nil
}

// decode reads a body to its end, so that its connection stays open.
func decode[T any](body io.ReadCloser, err error) (value T, _ error) {
	if err != nil {
		return value, err
	}
	defer body.Close()
	text, err := io.ReadAll(body)
	if err == nil {
		err = json.Unmarshal(text, &value)
	}
	return value, err
}

type jsonClient struct {
	requests *http.Client
	watches  *http.Client
	endpoint string
	prefix   string

	mutex sync.Mutex
	token string
}

func (c *jsonClient) header() http.Header {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return http.Header{"Authorization": {c.token}}
}

// login replaces a rejected token, unless a concurrent request has done that.
func (c *jsonClient) login(ctx context.Context, rejected string) error {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if c.token != rejected {
		return nil
	}

	url := c.endpoint + "/v3/auth/authenticate"
	response, err := decode[jsonMessage](send(ctx, c.requests, "POST", url, http.Header{}, object{"name": user, "password": user}))
	if err == nil {
		c.token = response.Token
	}
	return err
}

func (c *jsonClient) call(ctx context.Context, path string, body object) (jsonMessage, error) {
	header := c.header()
	response, err := decode[jsonMessage](send(ctx, c.requests, "POST", c.endpoint+path, header, body))
	if !hasStatus(err, http.StatusUnauthorized) {
		return response, err
	}

	if err := c.login(ctx, header.Get("Authorization")); err != nil {
		return response, err
	}
	return decode[jsonMessage](send(ctx, c.requests, "POST", c.endpoint+path, c.header(), body))
}

func (c *jsonClient) keys() object {
	return object{"key": []byte(c.prefix), "range_end": []byte(clientv3.GetPrefixRangeEnd(c.prefix))}
}

func (c *jsonClient) list(ctx context.Context) (int64, error) {
	response, err := c.call(ctx, "/v3/kv/range", c.keys())
	return response.Header.Revision, err
}

func (c *jsonClient) watch(after int64, deliver func(int64)) error {
	request := c.keys()
	request["start_revision"] = after + 1
	url := c.endpoint + "/v3/watch"
	header := c.header()
	body, err := send(context.Background(), c.watches, "POST", url, header, object{"create_request": request})
	if err != nil {
		return err
	}
	defer body.Close()

	for messages := json.NewDecoder(body); ; {
		var message jsonMessage
		switch err := messages.Decode(&message); {
		case err != nil:
			return err
		case message.Result == nil:
			return fmt.Errorf("%v", message.Error)
		case message.Result.CompactRevision > 0:
			return errCompacted
		case strings.Contains(message.Result.CancelReason, "invalid auth token"):
			ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
			defer cancel()
			return cmp.Or(c.login(ctx, header.Get("Authorization")), errors.New(message.Result.CancelReason))
		case message.Result.Canceled:
			return errors.New(message.Result.CancelReason)
		}
		for _, event := range message.Result.Events {
			deliver(event.Kv.ModRevision)
		}
	}
}

// keepSession renews a lease, and replaces it once it has expired.
func (c *jsonClient) keepSession(m *meter) {
	for {
		var lease jsonMessage
		m.insist(requestTimeout, func(ctx context.Context) (err error) {
			lease, err = c.call(ctx, "/v3/lease/grant", object{"TTL": sessionTTL})
			return err
		})

		for lease.TTL > 0 {
			time.Sleep(sessionTTL * time.Second / 3)
			m.insist(requestTimeout, func(ctx context.Context) error {
				response, err := c.call(ctx, "/v3/lease/keepalive", object{"ID": lease.ID})
				if err != nil {
					return err
				}
				if response.Result == nil {
					return fmt.Errorf("%v", response.Error)
				}
				lease.TTL = response.Result.TTL
				return nil
			})
		}
		m.add(lostSessions, 1)
	}
}

func (r *rehearsal) startJSONClients(m *meter, endpoint string) {
	m.setClients(balancedClients)
	connection := func() *http.Client {
		transport := &http.Transport{DialContext: r.balanced.dial, TLSClientConfig: r.tls(anonymous), MaxConnsPerHost: 1}
		return &http.Client{Transport: transport}
	}

	for number := range balancedClients {
		prefix := fmt.Sprintf("/%s/%d/", m.name, number)
		c := &jsonClient{requests: connection(), watches: connection(), endpoint: endpoint, prefix: prefix}
		m.insist(requestTimeout, func(ctx context.Context) error { return c.login(ctx, "") })
		f := m.follow(c)
		go c.keepSession(m)

		m.startProbe(writing, balancedInterval, func(ctx context.Context, _ int) error {
			response, err := c.call(ctx, "/v3/kv/put", object{"key": []byte(prefix + "value")})
			if err == nil {
				f.expect(response.Header.Revision)
			}
			return err
		})
		m.startProbe(reading, balancedInterval, func(ctx context.Context, _ int) error {
			_, err := c.list(ctx)
			return err
		})
	}
}
