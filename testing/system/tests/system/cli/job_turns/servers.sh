#!/bin/bash -e
cat >/run/serve.py <<'END'
import os, socket, sys, time
dirs = ["/tmp", "/var/tmp", "/dev/shm", os.environ["XDG_RUNTIME_DIR"]]
addresses = [(socket.AF_UNIX, name) for name in ["\0server", *(f"{dir}/server" for dir in dirs)]] + [(socket.AF_INET, ("127.0.0.1", 4226))]
servers = [socket.create_server(address, family=family) for family, address in addresses]
assert socket.create_connection(("198.18.0.1", 80)).recv(9) == b"outside"
assert socket.socket(socket.AF_UNIX).connect_ex(os.environ["SSH_AUTH_SOCK"]) == 0
open(f"/run/marks/{sys.argv[1]}", "w")
while len(os.listdir("/run/marks")) < 3: time.sleep(0.1)
open("result", "w").write(sys.argv[1])
END
python3 -c 'import os, socket
agent = socket.create_server(os.environ["SSH_AUTH_SOCK"], family=socket.AF_UNIX); os.chmod(os.environ["SSH_AUTH_SOCK"], 0o777)
server = socket.create_server(("198.18.0.1", 80)); open("listens", "w")
while True: server.accept()[0].send(b"outside")' &
wait_for test -e listens
