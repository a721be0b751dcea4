# shellcheck shell=bash disable=SC2154
# Azurite: Microsoft's emulator of Azure Blob Storage.

install_server() { install_once "azurite-$AZURITE_VERSION" fetch_azurite; }

fetch_azurite() { step npm install --prefix "$1" --ignore-scripts --no-audit --no-fund "azurite@$AZURITE_VERSION"; }

start_server() {
  local account=kuik key
  key=$(openssl rand -base64 32)
  export AZURE_STORAGE_ACCOUNT_NAME=$account AZURE_STORAGE_ACCOUNT_KEY=$key
  export KUIK_E2E_STORE="az://$bucket?endpoint=http://127.0.0.1:$port/$account"
  mkdir "$data/blobs"
  AZURITE_ACCOUNTS=$account:$key daemon "$installed/node_modules/.bin/azurite-blob" --disableTelemetry \
    --blobHost 127.0.0.1 --blobPort "$port" --location "$data/blobs" --skipApiVersionCheck
  await create_container "$account" "$key"
}

# create_container ACCOUNT KEY: curl cannot sign with Azure's Shared Key scheme.
create_container() {
  local account=$1 key date version=x-ms-version:2021-08-06 signature
  key=$(base64 -d <<<"$2" | od -An -v -tx1 | tr -d ' \n')
  date=x-ms-date:$(LC_ALL=C date -u '+%a, %d %b %Y %T GMT')
  # The empty lines stand for eleven standard headers. The resource is the account, and the path, which repeats it.
  signature=$(printf 'PUT\n\n\n\n\n\n\n\n\n\n\n\n%s\n%s\n%s\nrestype:container' "$date" "$version" "/$account/$account/$bucket" |
    openssl dgst -sha256 -mac HMAC -macopt "hexkey:$key" -binary | base64)
  request -X PUT -H "$date" -H "$version" -H "Authorization: SharedKey $account:$signature" \
    "http://127.0.0.1:$port/$account/$bucket?restype=container"
}
