name: reports
description: Uploads the JUnit reports, which have the logs of failed tests, and the report and logs of the chaos suite
inputs:
  name:
    description: Name of the artifact
    required: true
runs:
  using: composite
  steps:
    - uses: actions/upload-artifact@ea165f8d65b6e75b540449e92b4886f43607fa02 # v4
      with:
        name: reports-${{ inputs.name }}
        path: |
          target/nextest/*/*.xml
          chaos.json
          chaos.html
          chaos-logs/
        if-no-files-found: ignore
