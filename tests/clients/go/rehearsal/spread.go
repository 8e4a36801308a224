// Spreads the clients of the balancers over the members.

package main

import (
	"context"
	"net"
	"sync"
	"time"
)

// A balancer notices within this time that a connection has closed.
const closeTime = 200 * time.Millisecond

// A dialer remembers its connections.
type dialer struct {
	mutex       sync.Mutex
	connections []net.Conn
}

func (d *dialer) dial(ctx context.Context, network, address string) (net.Conn, error) {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	connection, err := new(net.Dialer).DialContext(ctx, network, address)
	if err == nil {
		d.connections = append(d.connections, connection)
	}
	return connection, err
}

// spread makes all clients reconnect together. Otherwise the member that restarted last has none.
func (d *dialer) spread() {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	for _, connection := range d.connections {
		connection.Close()
	}
	d.connections = nil
	time.Sleep(closeTime)
}
