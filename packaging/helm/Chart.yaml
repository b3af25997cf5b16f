apiVersion: v2
name: larder
description: A cache and data access layer for object stores
version: 0.6.0
appVersion: 0.6.0
