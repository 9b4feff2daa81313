//! Every example for an AWS client names its endpoint. Some clients ignore `AWS_ENDPOINT_URL`, and would send the
//! request, and any password in it, to Amazon.

/// What follows `aws` in a command, as opposed to prose: a service, or an option.
const SERVICES: &[&str] = &["cloudwatch", "ec2", "iam", "kms", "rds", "s3", "s3api", "sts"];
/// How other clients are created, where that ends, and what must come before the end.
const CLIENTS: &[(&str, &str, &str)] = &[
    ("boto3.client(", ")", "endpoint_url"),
    ("session.client(", ")", "endpoint_url"),
    ("Session().client(", ")", "endpoint_url"),
    ("boto3.resource(", ")", "endpoint_url"),
    ("new RDSClient(", ")", "endpoint"),
    ("provider \"aws\"", "\n}", "endpoints"),
];

/// Complaints about one file.
pub(super) fn check(name: &str, text: &str) -> Vec<String> {
    let mut complaints = Vec::new();
    for (index, line) in text.lines().enumerate() {
        if line.split([';', '|', '&', '`']).any(lacks_endpoint) {
            complaints.push(format!(
                "{name}:{}: this aws command would go to Amazon; put --endpoint-url on this line",
                index + 1
            ));
        }
    }
    for (start, end, needed) in CLIENTS {
        for (offset, _) in text.match_indices(start) {
            if text[offset..].split(end).next().is_some_and(|call| !call.contains(needed)) {
                let line = text[..offset].matches('\n').count() + 1;
                complaints.push(format!(
                    "{name}:{line}: this client would call Amazon; give it `{needed}`"
                ));
            }
        }
    }
    complaints
}

fn lacks_endpoint(command: &str) -> bool {
    let is_separator = |character: char| character.is_whitespace() || "(\"'/>".contains(character);
    let command = command.replace("\\n", " ");
    let words: Vec<&str> = command.split(is_separator).filter(|word| !word.is_empty()).collect();
    let calls_aws = words.windows(2).any(|pair| {
        pair[0] == "aws" && (SERVICES.contains(&pair[1]) || pair[1].starts_with(['-', '\\']))
    });
    calls_aws && !command.contains("--endpoint-url")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn examples_without_an_endpoint_are_reported() {
        for text in [
            "aws rds describe-db-clusters",
            "(eval \"$(sixfold dev env)\"; aws rds describe-db-clusters)",
            "Run `aws s3 ls`, or see `--endpoint-url`.",
            "aws --region x rds describe-events",
            "\"Next:\\naws rds create-db-cluster\"",
            "aws rds create-db-cluster \\\n  --endpoint-url http://127.0.0.1:1",
            "aws rds wait --endpoint-url http://127.0.0.1:1 && aws rds describe-events",
            "boto3.client(\"rds\")\nendpoint_url = 1",
            "provider \"aws\" {\n  region = \"x\"\n}\nendpoints",
        ] {
            assert_eq!(check("a.md", text).len(), 1, "{text}");
        }
    }

    #[test]
    fn prose_and_examples_with_an_endpoint_pass() {
        for text in [
            "The aws CLI signs arn:aws:rds:x.",
            "aws rds describe-events --endpoint-url http://127.0.0.1:1 | jq .",
            "boto3.client(\n  \"rds\",\n  endpoint_url=url,\n)",
            "provider \"aws\" {\n  endpoints { rds = \"http://127.0.0.1:1\" }\n}",
        ] {
            assert_eq!(check("a.md", text), Vec::<String>::new(), "{text}");
        }
    }
}
