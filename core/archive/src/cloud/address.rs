//! Turns the URL of an archive and the variables of the platform into a client of its service.
//! A URL cannot contain credentials, so it may appear in logs. No error repeats the value of a variable.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::path::Path;
use object_store::{
    BackoffConfig, Certificate, ClientConfigKey, ClientOptions, ObjectStore, RetryConfig,
};
use url::Url;

use super::credentials::lasting;
use super::failure::shorten;
use super::http::Connector;
use super::service::Service;
use ringkeep_base::error::{Error, Result};

/// These attempts hide a closed connection or a single status 500. `Archive` repeats whole requests.
const RETRY: RetryConfig = RetryConfig {
    backoff: BackoffConfig {
        init_backoff: Duration::from_millis(50),
        max_backoff: Duration::from_millis(400),
        base: 2.0,
    },
    max_retries: 2,
    retry_timeout: Duration::from_secs(3),
};

/// Shorter values of variables are no secrets, and may occur in a message by chance.
const SECRET_BYTES_MIN: usize = 8;

/// Each of these variables gives credentials for S3.
const AWS_CREDENTIALS: [&str; 4] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
];

/// Environment variables by their names.
pub(super) struct Variables(pub(super) BTreeMap<String, String>);

impl Variables {
    pub(super) fn of_process() -> Self {
        let variables = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        Self(variables.collect())
    }

    fn get(&self, name: &str) -> Option<&str> {
        let value = self.0.get(name)?.trim();
        (!value.is_empty()).then_some(value)
    }

    /// Refuses a profile, because the role of the machine would silently take its place.
    fn check_profile(&self) -> Result<()> {
        let has_credentials = AWS_CREDENTIALS.iter().any(|name| self.get(name).is_some());
        if self.get("AWS_PROFILE").is_none() || has_credentials {
            return Ok(());
        }
        Err(Error::invalid(
            "AWS_PROFILE is set, but Ringkeep reads no profiles: set the variables that \
             `aws configure export-credentials --format env` prints, or unset it to use the role of this machine",
        ))
    }

    /// The options of a client of S3, which also trusts the authorities in `AWS_CA_BUNDLE`.
    fn aws_options(&self) -> Result<ClientOptions> {
        let Some(path) = self.get("AWS_CA_BUNDLE") else {
            return Ok(client_options());
        };
        let pem = std::fs::read(path).map_err(|error| {
            Error::invalid(format!("cannot read the file AWS_CA_BUNDLE: {error}"))
        })?;
        let authorities = Certificate::from_pem_bundle(&pem).unwrap_or_default();
        if authorities.is_empty() {
            return Err(Error::invalid(
                "the file AWS_CA_BUNDLE has no certificate in the format PEM",
            ));
        }
        let authorities = authorities.into_iter();
        Ok(authorities.fold(client_options(), ClientOptions::with_root_certificate))
    }

    /// The variables that `object_store` knows for a service. Templates often leave some empty, and a secret from a
    /// file often ends with a line break.
    fn config<Key: FromStr>(&self, service: Service) -> Result<Vec<(Key, &str)>> {
        let mut config = Vec::new();
        for (name, value) in &self.0 {
            let value = value.trim();
            if !service.reads_variable(name) || value.is_empty() {
                continue;
            }
            let Ok(key) = name.to_ascii_lowercase().parse() else {
                continue;
            };
            // `object_store` panics if it cannot put a value into a header.
            let is_document =
                name == "GOOGLE_SERVICE_ACCOUNT_KEY" || name.ends_with("_CERTIFICATE");
            if !is_document && value.contains(char::is_control) {
                return Err(Error::invalid(format!(
                    "{name} contains a line break or another control character"
                )));
            }
            config.push((key, value));
        }
        Ok(config)
    }

    /// Replaces the values in a message with their names, because a secret may be in the wrong variable.
    fn redact(&self, service: Service, mut message: String) -> String {
        for (name, value) in &self.0 {
            let value = value.trim();
            if service.reads_variable(name) && value.len() >= SECRET_BYTES_MIN {
                message = message.replace(value, &format!("${name}"));
            }
        }
        message
    }
}

/// The parts of a URL.
pub(super) struct Address {
    pub(super) service: Service,
    bucket: String,
    pub(super) prefix: Path,
    options: BTreeMap<String, String>,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.service.scheme(), self.bucket)?;
        if !self.prefix.as_ref().is_empty() {
            write!(f, "/{}", self.prefix)?;
        }
        Ok(())
    }
}

impl Address {
    pub(super) fn parse(url: &str) -> Result<Self> {
        let malformed = || {
            Error::invalid(
                "the URL of the archive is invalid: write it like s3://bucket/prefix, gs://bucket/prefix or \
                 az://container/prefix, without credentials",
            )
        };
        let url = Url::parse(url).map_err(|_| malformed())?;
        let service = match url.scheme() {
            "s3" => Service::S3,
            "gs" => Service::Google,
            "az" => Service::Azure,
            _ => return Err(malformed()),
        };
        let bucket = url.authority().to_owned();
        if !is_name(&bucket) || url.fragment().is_some() {
            return Err(malformed());
        }
        let prefix = Path::from_url_path(url.path()).map_err(|_| malformed())?;
        let options: BTreeMap<String, String> = url.query_pairs().into_owned().collect();
        let known = service.options();
        if let Some(unknown) = options.keys().find(|name| !known.contains(&name.as_str())) {
            return Err(Error::invalid(format!(
                "the URL of the archive has the unknown option {unknown:?}: use {}. Credentials belong in \
                 variables, such as {}",
                known.join(" or "),
                service.credentials()
            )));
        }
        Ok(Self {
            service,
            bucket,
            prefix,
            options,
        })
    }

    /// Creates the client. The options of the URL win over variables.
    pub(super) fn connect(
        &self,
        variables: &Variables,
        connector: Connector,
    ) -> Result<Box<dyn ObjectStore>> {
        let failed = |error: object_store::Error| {
            let reason = shorten(&variables.redact(self.service, error.to_string()));
            Error::invalid(format!("cannot open {self}: {reason}"))
        };
        let env = connector.env.clone();
        // The three builders share no trait.
        macro_rules! build {
            ($builder:expr) => {{
                let builder = $builder;
                let plain = builder.clone();
                let create = move || Ok(Arc::clone(plain.clone().build()?.credentials()));
                let builder = builder.with_credentials(lasting(create, &env).map_err(failed)?);
                Box::new(builder.build().map_err(failed)?)
            }};
        }
        Ok(match self.service {
            Service::S3 => build!(self.s3(variables, connector)?),
            Service::Google => build!(self.google(variables, connector)?),
            Service::Azure => build!(self.azure(variables, connector)?),
        })
    }

    fn option(&self, name: &str) -> Option<String> {
        self.options.get(name).cloned()
    }

    fn s3(&self, variables: &Variables, connector: Connector) -> Result<AmazonS3Builder> {
        variables.check_profile()?;
        let mut builder = AmazonS3Builder::new().with_client_options(variables.aws_options()?);
        for (key, value) in variables.config(self.service)? {
            builder = builder.with_config(key, value);
        }
        let region = self
            .option("region")
            .or(builder.get_config_value(&AmazonS3ConfigKey::Region));
        if let Some(region) = region {
            check_name("region", &region)?;
            builder = builder.with_region(region);
        }
        let endpoint = self
            .option("endpoint")
            .or(builder.get_config_value(&AmazonS3ConfigKey::S3Endpoint))
            .or(builder.get_config_value(&AmazonS3ConfigKey::Endpoint));
        if let Some(endpoint) = endpoint {
            let endpoint = Endpoint::parse(&endpoint)?;
            builder = builder
                .with_allow_http(endpoint.is_http)
                .with_config(AmazonS3ConfigKey::S3Endpoint, endpoint.url);
        }
        Ok(builder
            .with_bucket_name(&self.bucket)
            .with_retry(RETRY)
            .with_http_connector(connector))
    }

    fn google(
        &self,
        variables: &Variables,
        connector: Connector,
    ) -> Result<GoogleCloudStorageBuilder> {
        let mut builder = GoogleCloudStorageBuilder::new().with_client_options(client_options());
        for (key, value) in variables.config(self.service)? {
            builder = builder.with_config(key, value);
        }
        let endpoint = self
            .option("endpoint")
            .or(builder.get_config_value(&GoogleConfigKey::BaseUrl));
        if let Some(endpoint) = endpoint {
            let endpoint = Endpoint::parse(&endpoint)?;
            let allow_http = GoogleConfigKey::Client(ClientConfigKey::AllowHttp);
            builder = builder
                .with_config(allow_http, endpoint.is_http.to_string())
                .with_base_url(&endpoint.url);
        }
        Ok(builder
            .with_bucket_name(&self.bucket)
            .with_retry(RETRY)
            .with_http_connector(connector))
    }

    fn azure(&self, variables: &Variables, connector: Connector) -> Result<MicrosoftAzureBuilder> {
        let mut builder = MicrosoftAzureBuilder::new().with_client_options(client_options());
        for (key, value) in variables.config(self.service)? {
            builder = builder.with_config(key, value);
        }
        let account = self
            .option("account")
            .or(builder.get_config_value(&AzureConfigKey::AccountName));
        let Some(account) = account else {
            return Err(Error::invalid(format!(
                "{self} needs a storage account: add ?account=NAME, or set AZURE_STORAGE_ACCOUNT_NAME"
            )));
        };
        check_name("storage account", &account)?;
        let endpoint = self
            .option("endpoint")
            .or(builder.get_config_value(&AzureConfigKey::Endpoint));
        if let Some(endpoint) = endpoint {
            let endpoint = Endpoint::parse(&endpoint)?;
            builder = builder
                .with_use_emulator(false)
                .with_allow_http(endpoint.is_http)
                .with_endpoint(endpoint.url);
        }
        Ok(builder
            .with_account(account)
            .with_container_name(&self.bucket)
            .with_retry(RETRY)
            .with_http_connector(connector))
    }
}

/// `Archive` limits the time of each request.
fn client_options() -> ClientOptions {
    ClientOptions::new().with_timeout_disabled()
}

/// The address of a server other than that of the cloud.
struct Endpoint {
    url: String,
    is_http: bool,
}

impl Endpoint {
    fn parse(text: &str) -> Result<Self> {
        // `object_store` panics on characters that a request cannot contain.
        let is_plain = text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-._~:/[]".contains(c));
        match Url::parse(text) {
            Ok(url) if is_plain && ["http", "https"].contains(&url.scheme()) => Ok(Self {
                url: url.as_str().trim_end_matches('/').to_owned(),
                is_http: url.scheme() == "http",
            }),
            _ => Err(Error::invalid(
                "the endpoint of the archive is invalid: write it like https://host:9000, without credentials",
            )),
        }
    }
}

/// Whether a text can be a part of a host name, and of a path.
fn is_name(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.len() <= 255
        && text.chars().all(is_allowed)
}

fn check_name(what: &str, name: &str) -> Result<()> {
    if is_name(name) {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "the {what} of the archive is invalid: use only letters, digits and hyphens"
    )))
}
