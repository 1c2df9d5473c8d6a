//! TLS with a real server, whose certificates come from the recipes in the manual of PostgreSQL.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::process::Command;

use pando_test_support::servers::Postgres;

use crate::{OWNER, connect, refusal};

const RECIPES: &str = "
    key='-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes'
    for name in self stranger; do
        openssl req -x509 $key -subj /CN=localhost -keyout $name.key -out $name.crt
    done
    openssl req -x509 $key -subj /CN=authority -keyout root.key -out root.crt
    openssl req -x509 $key -subj /CN=authority -keyout twin.key -out twin.crt
    issue() {
        name=$1 subject=$2; shift 2
        openssl req -new $key -subj /CN=$subject -keyout $name.key |
            openssl x509 -req -CA root.crt -CAkey root.key -CAcreateserial -out $name.crt \"$@\"
    }
    issue plain localhost
    issue expired localhost -days -1
    issue client pando
    echo subjectAltName=DNS:localhost >named; issue named other -extfile named
    echo subjectAltName=DNS:other >misnamed; issue misnamed localhost -extfile misnamed
    openssl req -x509 $key -subj /CN=limited -addext 'nameConstraints=permitted;DNS:.test' -keyout limited.key -out limited.crt
    echo basicConstraints=CA:false >beyond; issue beyond localhost -extfile beyond -CA limited.crt -CAkey limited.key
    chmod 600 *.key";

struct Server(Postgres);

impl Server {
    fn start() -> Option<Self> {
        let server = Postgres::start()?;
        let owner = fs::metadata(server.data_dir()).unwrap().uid();
        let script = format!("{RECIPES}; chown {owner} *.key");
        let made = Command::new("sh").args(["-ec", &script]).current_dir(server.data_dir()).output().unwrap();
        assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
        Some(Self(server))
    }

    fn show(&self, name: &str) {
        self.0.set("ssl_key_file", &format!("{name}.key"));
        self.0.set("ssl_cert_file", &format!("{name}.crt"));
        self.0.set("ssl", "on");
    }

    /// Lets the user `pando` in by these rules. `psql` keeps its way in, because it takes TLS if the server has it.
    fn admit(&self, rules: &str) {
        fs::write(self.0.data_dir().join("pg_hba.conf"), rules).unwrap();
        self.0.sql("select pg_reload_conf()");
        self.0.wait_for("select pg_conf_load_time() > (pg_stat_file('pg_hba.conf')).modification");
    }

    /// `@` in the query stands for the directory of the certificates.
    fn url(&self, query: &str) -> String {
        let query = query.replace('@', &format!("{}/", self.0.data_dir().display()));
        format!("{}?{query}", self.0.url(&[]).replace("127.0.0.1", "localhost"))
    }

    /// Connects, and returns true if all connections are encrypted.
    async fn is_encrypted(&self, query: &str) -> bool {
        let own = "from pg_stat_ssl join pg_stat_activity using (pid) where application_name = 'pando'";
        self.0.wait_for(&format!("select count(*) = 0 {own}"));
        let _database = connect(&self.url(query), OWNER).await.unwrap_or_else(|error| panic!("{query}: {error}"));
        self.0.sql(&format!("select bool_and(ssl) {own}")) == "t"
    }

    async fn refuses(&self, query: &str, cause: &str) {
        let message = refusal(&self.url(query)).await;
        assert!(message.contains(cause), "{query}: {message}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run runs it"]
async fn a_certificate_is_checked_as_far_as_the_mode_says() {
    let Some(server) = Server::start() else { return };
    assert!(!server.is_encrypted("").await);
    server.refuses("sslmode=require&sslrootcert=@self.crt", "ssl = on").await;

    server.show("self");
    assert!(server.is_encrypted("").await && !server.is_encrypted("sslmode=disable").await);
    assert!(server.is_encrypted("sslmode=require&sslrootcert=@self.crt").await);
    server.refuses("sslmode=require", "sslrootcert=FILE").await;
    server.refuses("sslmode=verify-ca&sslrootcert=@stranger.crt", "sslrootcert=FILE").await;
    server.refuses("sslmode=require&sslrootcert=@absent.crt", "absent.crt as sslrootcert").await;
    let by_address = server.url("sslmode=require&sslrootcert=@self.crt").replace("localhost", "127.0.0.1");
    assert!(refusal(&by_address).await.contains("sslmode=verify-ca"));

    for name in ["plain", "named"] {
        server.show(name);
        assert!(server.is_encrypted("sslmode=verify-full&sslrootcert=@root.crt").await);
        server.refuses("sslmode=verify-full&sslrootcert=@twin.crt", "sslrootcert=FILE").await;
    }
    server.show("misnamed");
    server.refuses("sslmode=verify-full&sslrootcert=@root.crt", "sslmode=verify-ca").await;
    assert!(server.is_encrypted("sslmode=verify-ca&sslrootcert=@root.crt").await);
    server.show("beyond");
    server.refuses("sslmode=verify-full&sslrootcert=@limited.crt", "NotValidForName").await;
    server.show("expired");
    server.refuses("sslmode=verify-ca&sslrootcert=@root.crt", "xpired").await;
    assert!(server.is_encrypted("sslmode=prefer").await);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run runs it"]
async fn the_rules_of_the_server_choose_the_encryption_and_the_proof() {
    let Some(server) = Server::start() else { return };
    server.show("plain");
    server.admit("hostnossl all all all trust");
    assert!(!server.is_encrypted("sslmode=prefer").await);
    server.0.sql("create user either superuser");
    server.admit("hostssl all either all scram-sha-256\nhost all all all trust");
    assert!(!server.is_encrypted("user=either&sslcert=@absent.crt").await);
    server.admit("hostssl all all all trust");
    assert!(server.is_encrypted("sslmode=allow").await);
    server.refuses("sslmode=disable", "pg_hba.conf").await;

    server.0.sql("create user guarded superuser password 'word'; create user certified superuser");
    server.0.set("ssl_ca_file", "root.crt");
    fs::write(server.0.data_dir().join("pg_ident.conf"), "names pando certified").unwrap();
    server.admit(
        "hostssl all guarded all scram-sha-256\nhostssl all certified all cert map=names\nhost all pando all trust",
    );
    server.refuses("user=certified", "sslcert").await;
    assert!(server.is_encrypted("user=certified&sslcert=@client.crt&sslkey=@client.key").await);
    fs::write(server.0.data_dir().join("passwords"), b"# f\xfcr Pando\r\nlocalhost:*:*:guarded:word\r\n").unwrap();
    assert!(server.is_encrypted("user=guarded&passfile=@passwords&channel_binding=require").await);
}
