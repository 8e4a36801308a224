"""CoreDNS answers from the records that its etcd plugin reads: with a user, over TLS.

tests/black_box/applications/clients.rs gives the program, a port for it, and the arguments of all scripts.
"""

import json
import pathlib
import socket
import subprocess
import sys
import time

import dns.message
import dns.query
import dns.rcode
import etcd3gw

program, dns_port, tls_port, _, authority = sys.argv[1:]
client = etcd3gw.client("127.0.0.1", int(tls_port), protocol="https", ca_cert=authority, timeout=20)
login = client.post(client.get_url("/auth/authenticate"), json={"name": "app", "password": "secret"})
client.session.headers["Authorization"] = login["token"]


def ask(name, kind):
    query = dns.message.make_query(f"{name}.quoin.test", kind)
    response = dns.query.tcp(query, "127.0.0.1", port=int(dns_port), timeout=20)
    records = sorted(record.to_text() for records in response.answer for record in records)
    return records or dns.rcode.to_text(response.rcode())


def put(path, lease=None, **record):
    client.put(f"/skydns/test/quoin/{path}", json.dumps(record), lease=lease)


def is_listening():
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", int(dns_port))) == 0


pathlib.Path("Corefile").write_text(f"""quoin.test:{dns_port} {{
    bind 127.0.0.1
    errors
    etcd {{
        endpoint https://127.0.0.1:{tls_port}
        credentials app secret
        tls {authority}
    }}
}}
""")
server = subprocess.Popen([program, "-conf", "Corefile"], stdout=sys.stderr)
try:
    while not is_listening():
        assert server.poll() is None, "CoreDNS has ended"
        time.sleep(0.1)

    assert ask("web", "A") == "NXDOMAIN"
    lease = client.lease(ttl=600)
    put("web/one", host="192.0.2.1", port=8080)
    put("web/two", host="192.0.2.2", lease=lease)
    put("note", text="hello")
    assert ask("web", "A") == ["192.0.2.1", "192.0.2.2"]
    assert ask("one.web", "SRV") == ["10 100 8080 one.web.quoin.test."]
    assert ask("note", "TXT") == ['"hello"']

    lease.revoke()
    put("web/one", host="192.0.2.3")
    assert ask("web", "A") == ["192.0.2.3"]
    client.delete_prefix("/skydns/test/quoin/web/")
    assert ask("web", "A") == "NXDOMAIN"
finally:
    server.kill()
    server.wait()
print("CoreDNS: all done")
