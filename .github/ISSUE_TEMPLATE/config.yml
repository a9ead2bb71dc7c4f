blank_issues_enabled: true
contact_links:
  - name: Exit codes
    url: https://github.com/your.account/couchdiscover/blob/main/docs/how-to/troubleshooting.md#exit-codes
    about: What each exit code means, and what to do.
  - name: Report a vulnerability
    url: https://github.com/your.account/couchdiscover/security/advisories/new
    about: Please report vulnerabilities privately.
