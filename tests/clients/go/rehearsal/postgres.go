// A client of the PostgreSQL primary that Patroni manages.

package main

import (
	"context"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

const (
	postgresInterval = 200 * time.Millisecond
	// A demotion restarts PostgreSQL, and a failover changes the server.
	insert = "INSERT INTO writes DEFAULT VALUES RETURNING pg_postmaster_start_time()"
)

type postgresClient struct {
	url string

	mutex      sync.Mutex
	connection *pgconn.PgConn
	// The start time of the primary that took the last write.
	primary string
}

// query runs a statement, on a new connection if the last statement failed. The caller holds the
// mutex.
func (c *postgresClient) query(ctx context.Context, statement string) ([][][]byte, error) {
	if c.connection == nil {
		connection, err := pgconn.Connect(ctx, c.url)
		if err != nil {
			return nil, err
		}
		c.connection = connection
	}

	results, err := c.connection.Exec(ctx, statement).ReadAll()
	if err != nil {
		c.connection.Close(ctx)
		c.connection = nil
		return nil, err
	}
	return results[0].Rows, nil
}

func startPostgresClient(m *meter, hosts string) {
	m.setClients(1)
	c := &postgresClient{url: "postgres://postgres@" + hosts + "/?sslmode=disable&target_session_attrs=read-write"}
	m.insist(requestTimeout, func(ctx context.Context) error {
		_, err := c.query(ctx, "CREATE TABLE IF NOT EXISTS writes ()")
		return err
	})

	m.startProbe(writing, postgresInterval, func(ctx context.Context, _ int) error {
		c.mutex.Lock()
		defer c.mutex.Unlock()
		rows, err := c.query(ctx, insert)
		if err != nil {
			return err
		}

		primary := string(rows[0][0])
		if c.primary != "" && c.primary != primary {
			m.add(lostLeaderships, 1)
		}
		c.primary = primary
		return nil
	})
}
