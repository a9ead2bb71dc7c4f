serviceAccount: {enabled: true}
