//! Credentials for TLS: a secret, a test certificate authority with certificates, and tokens for clients
//! without a certificate.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use ring::rand::{SecureRandom, SystemRandom};
use ringkeep::{Error, ErrorKind};
use ringkeep_base::AccessLevel;
use ringkeep_platform::files;
use serde_json::json;

use super::arguments::{Certs, Common, Token};
use super::outcome::{Failure, Outcome};
use super::output::Output;
use super::settings;

/// Length of a secret or a token in random bytes.
const RANDOM_BYTES: usize = 32;

/// `ringkeep secret`: prints a new secret.
pub(super) fn secret(common: &Common) -> Outcome {
    let out = Output::new(common.json);
    let secret = random()?;
    if out.json {
        return Ok(out.value(&json!({ "secret": secret }))?);
    }
    Ok(out.line(secret)?)
}

/// Returns random hexadecimal digits. Messages hide a text of this form.
fn random() -> Result<String, Error> {
    let mut bytes = [0; RANDOM_BYTES];
    let failed = |_| {
        Error::new(
            ErrorKind::Io,
            "cannot get random numbers from the operating system",
        )
    };
    SystemRandom::new().fill(&mut bytes).map_err(failed)?;
    Ok(ringkeep_base::hex::encode(&bytes))
}

/// `ringkeep tools certs`: creates a certificate authority with one certificate per role, or a certificate for one
/// member.
pub(super) fn certs(certs: &Certs) -> Outcome {
    let directory = &certs.directory;
    let out = Output::new(certs.common.json);
    if let Some(id) = &certs.node {
        return certify(directory, id, out);
    }
    fs::create_dir_all(directory)?;
    let params = authority()?;
    let key = made(KeyPair::generate())?;
    let authority = made(params.self_signed(&key))?;
    // Written first: if the file exists, the command fails and changes nothing.
    create(
        &directory.join("ca.key.pem"),
        &key.serialize_pem(),
        files::create_private,
    )?;
    create(&directory.join("ca.pem"), &authority.pem(), create_public)?;
    let issuer = Issuer::new(params, key);
    for role in AccessLevel::ALL {
        sign(
            directory,
            &role.to_string(),
            vec![role.name().to_owned()],
            &issuer,
        )?;
    }
    let shown = directory.display();
    if out.json {
        return Ok(out.value(&json!({ "directory": directory }))?);
    }
    out.line(format!(
        "{shown} contains a certificate authority, and certificates for member, admin, writer and reader"
    ))?;
    out.line(format!(
        "ringkeep serve --set tls.ca={shown}/ca.pem --set tls.cert={shown}/member.pem --set tls.key={shown}/member.key.pem"
    ))?;
    Ok(out.line("keep ca.key.pem away from the nodes: anyone who has it can create a member")?)
}

/// Creates a certificate that is valid only for the member with this id.
fn certify(directory: &Path, id: &str, out: Output) -> Outcome {
    if id.is_empty() || !id.bytes().all(|byte| byte.is_ascii_lowercase()) {
        return Err(Failure::Usage(vec![format!(
            "{id:?} is not a member id; `ringkeep status` shows the ids"
        )]));
    }
    let path = directory.join("ca.key.pem");
    let key = fs::read_to_string(&path).map_err(|error| io_error(&path, error))?;
    let issuer = Issuer::new(authority()?, made(KeyPair::from_pem(&key))?);
    let names = vec![
        AccessLevel::Member.name().to_owned(),
        format!("{id}{}", ringkeep_wire::NODE_SUFFIX),
    ];
    sign(directory, id, names, &issuer)?;
    let shown = directory.join(format!("{id}.pem"));
    if out.json {
        return Ok(out.value(&json!({ "certificate": shown }))?);
    }
    Ok(out.line(format!(
        "the certificate for member {id} is in {}",
        shown.display()
    ))?)
}

/// Parameters of the authority. Later certificates must be signed with exactly the same ones.
fn authority() -> Result<CertificateParams, Failure> {
    let mut params = params("Ringkeep authority", Vec::new())?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    Ok(params)
}

fn sign(directory: &Path, file: &str, names: Vec<String>, issuer: &Issuer<'_, KeyPair>) -> Outcome {
    let key = made(KeyPair::generate())?;
    let certificate = made(params(&format!("Ringkeep {file}"), names)?.signed_by(&key, issuer))?;
    create(
        &directory.join(format!("{file}.key.pem")),
        &key.serialize_pem(),
        files::create_private,
    )?;
    create(
        &directory.join(format!("{file}.pem")),
        &certificate.pem(),
        create_public,
    )
}

fn params(name: &str, names: Vec<String>) -> Result<CertificateParams, Failure> {
    let mut params = made(CertificateParams::new(names))?;
    params.distinguished_name.push(DnType::CommonName, name);
    Ok(params)
}

fn made<T>(result: Result<T, rcgen::Error>) -> Result<T, Failure> {
    result.map_err(|error| {
        Failure::Store(Error::invalid(format!(
            "cannot create a certificate: {error}"
        )))
    })
}

/// Writes a new file, which `open` creates.
fn create(path: &Path, text: &str, open: fn(&Path) -> io::Result<File>) -> Outcome {
    let file = open(path);
    Ok(file
        .and_then(|mut file| file.write_all(text.as_bytes()))
        .map_err(|error| io_error(path, error))?)
}

fn create_public(path: &Path) -> io::Result<File> {
    File::create_new(path)
}

fn io_error(path: &Path, error: io::Error) -> Error {
    Error::io(path.display(), error)
}

/// `ringkeep tools token`: creates a token, adds its hash to the nodes' token file and prints the token once.
pub(super) fn token(token: &Token) -> Outcome {
    let out = Output::new(token.common.json);
    let known = match fs::read_to_string(&token.file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        read => read.map_err(|error| io_error(&token.file, error))?,
    };
    let fault = |what: String| Failure::Usage(vec![what]);
    let table: toml::Table = toml::from_str(&known).map_err(|error| {
        fault(format!(
            "{}: {}",
            token.file.display(),
            settings::fault(&known, &error)
        ))
    })?;
    if table.contains_key(&token.name) {
        return Err(fault(format!(
            "{} already has a token {:?}: choose another name, or remove it from the file",
            token.file.display(),
            token.name
        )));
    }
    let secret = random()?;
    let mut entry = toml::Table::new();
    entry.insert(
        "sha256".to_owned(),
        ringkeep_wire::hash(&ringkeep_wire::Token::new(secret.as_str())?).into(),
    );
    entry.insert("role".to_owned(), token.role.clone().into());
    if !token.bucket.is_empty() {
        entry.insert("buckets".to_owned(), token.bucket.clone().into());
    }
    let entry = toml::Table::from_iter([(token.name.clone(), toml::Value::Table(entry))]);
    let target = std::fs::canonicalize(&token.file).unwrap_or_else(|_| token.file.clone());
    let mut file: File = files::options()
        .append(true)
        .create(true)
        .open(target)
        .map_err(|error| io_error(&token.file, error))?;
    let apart = if known.is_empty() { "" } else { "\n" };
    file.write_all(format!("{apart}{entry}").as_bytes())
        .map_err(|error| io_error(&token.file, error))?;
    if out.json {
        return Ok(out.value(&json!({ "name": token.name, "token": secret }))?);
    }
    Ok(out.line(secret)?)
}
